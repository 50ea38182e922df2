//! [`Compression`]: files in gzip and Zstandard.
//!
//! Invariants:
//!
//! - A file may consist of several blocks (members of gzip, frames of Zstandard), and all are read.
//! - Data that is cut off or has a wrong checksum is an error, never an early end.

use std::io::{self, BufRead, Read, Write};

use flate2::bufread::{GzDecoder, MultiGzDecoder};
use flate2::write::GzEncoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};

/// How a file is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compression {
    Gzip,
    Zstd,
}

impl Compression {
    /// What a file's name says, and the name without that ending.
    pub(crate) fn of_name(name: &str) -> (Option<Self>, &str) {
        let Some((stem, ending)) = name.rsplit_once('.') else { return (None, name) };
        match ending.to_ascii_lowercase().as_str() {
            "gz" | "gzip" => (Some(Self::Gzip), stem),
            "zst" | "zstd" => (Some(Self::Zstd), stem),
            _ => (None, name),
        }
    }

    /// What the first four bytes of a file say.
    pub(crate) fn of_start(start: &[u8]) -> Option<Self> {
        match start {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Self::Zstd),
            _ => None,
        }
    }

    /// The contents of all blocks.
    pub(crate) fn reader(self, input: impl BufRead + Send + 'static) -> impl Read + Send {
        let decoder: Box<dyn Read + Send> = match self {
            Self::Gzip => Box::new(MultiGzDecoder::new(input)),
            Self::Zstd => Box::new(Frames::new(input, usize::MAX)),
        };
        Explained { decoder, compression: self }
    }

    /// The contents of the next block, up to `size_max` bytes.
    pub(crate) fn read_block(self, input: impl BufRead, size_max: u64) -> io::Result<Vec<u8>> {
        let mut block = Vec::new();
        match self {
            Self::Gzip => GzDecoder::new(input).take(size_max).read_to_end(&mut block)?,
            Self::Zstd => Frames::new(input, 1).take(size_max).read_to_end(&mut block)?,
        };
        Ok(block)
    }

    /// Compresses bytes as one block.
    pub(crate) fn block(self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip => {
                let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
                encoder.write_all(bytes)?;
                encoder.finish()
            }
            Self::Zstd => Ok(compress_to_vec(bytes, CompressionLevel::Fastest)),
        }
    }
}

/// Says what a decoder's errors mean.
struct Explained {
    decoder: Box<dyn Read + Send>,
    compression: Compression,
}

impl Read for Explained {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.decoder.read(buffer).map_err(|error| {
            if error.raw_os_error().is_some() {
                return error;
            }
            let name = if self.compression == Compression::Gzip { "gzip" } else { "zstd" };
            let problem = format!("the compressed data is cut off or damaged ({name}: {error})");
            io::Error::new(io::ErrorKind::InvalidData, problem)
        })
    }
}

/// Reads Zstandard. The reader of `ruzstd` stops after one frame, and compares no checksums.
struct Frames<R> {
    input: R,
    decoder: FrameDecoder,
    is_in_frame: bool,
    left: usize,
}

impl<R: BufRead> Frames<R> {
    fn new(input: R, frames_max: usize) -> Self {
        Self { input, decoder: FrameDecoder::new(), is_in_frame: false, left: frames_max }
    }

    fn begin_frame(&mut self) -> io::Result<()> {
        self.left -= 1;
        match self.decoder.init(&mut self.input) {
            Ok(()) => self.is_in_frame = true,
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                length,
                ..
            })) => {
                let mut frame = self.input.by_ref().take(length.into());
                if io::copy(&mut frame, &mut io::sink())? < length.into() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Err(error) => return Err(io::Error::other(error)),
        }
        Ok(())
    }
}

impl<R: BufRead> Read for Frames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if !self.is_in_frame {
                if self.left == 0 || self.input.fill_buf()?.is_empty() {
                    return Ok(0);
                }
                self.begin_frame()?;
            } else if self.decoder.can_collect() > 0 {
                return self.decoder.read(buffer);
            } else if self.decoder.is_finished() {
                let stored = self.decoder.get_checksum_from_data();
                if stored.is_some() && stored != self.decoder.get_calculated_checksum() {
                    return Err(io::Error::other("wrong checksum"));
                }
                self.is_in_frame = false;
            } else {
                let one_block = BlockDecodingStrategy::UptoBlocks(1);
                self.decoder.decode_blocks(&mut self.input, one_block).map_err(io::Error::other)?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: &[u8]) -> io::Result<String> {
        let compression = Compression::of_start(file).unwrap();
        io::read_to_string(compression.reader(io::Cursor::new(file.to_vec())))
    }

    #[test]
    fn all_blocks_are_read_and_a_file_is_whole_or_an_error() {
        for compression in [Compression::Gzip, Compression::Zstd] {
            let blocks = ["one\n", "", "two\n"].map(|it| compression.block(it.as_bytes()).unwrap());
            let mut file = blocks.concat();
            assert_eq!(read(&file).unwrap(), "one\ntwo\n");
            for size in file.len() - blocks[2].len() + 1..file.len() {
                let error = read(&file[..size]).unwrap_err().to_string();
                assert!(error.contains("cut off or damaged"), "{compression:?} {size}: {error}");
            }
            *file.last_mut().unwrap() ^= 1;
            assert!(read(&file).is_err(), "{compression:?}");
        }
        let frame = Compression::Zstd.block(b"one").unwrap();
        assert_eq!(read(&[b"\x50\x2a\x4d\x18\x01\0\0\0x", &frame[..]].concat()).unwrap(), "one");
    }
}
