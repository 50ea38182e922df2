//! [`Pieces`]: for a repair, writes records to new segments, one for each stretch without a hole.
//!
//! Invariant: a piece is no segment of its log before it is whole and on disk.

use super::frame::{FRAME_RECORDS_TARGET, FrameHead, encode_frame};
use super::record_log::COMPRESS_FROM;
use super::segment::{
    LogKind, SEGMENT_HEADER_SIZE, SegmentHead, encode_segment_header, remove_durably, segment_path,
};
use crate::{Disk, Error, OpenFile, varint};

/// See the module documentation.
pub(crate) struct Pieces<'a> {
    disk: &'a dyn Disk,
    dir: &'a str,
    kind: LogKind,
    salt: u32,
    /// The first record of each piece that has no segment's name yet.
    unnamed: Vec<u64>,
    open: Option<Piece>,
}

struct Piece {
    file: OpenFile,
    path: String,
    len: u64,
    /// The next frame.
    head: FrameHead,
    records: Vec<u8>,
}

impl Piece {
    fn end_frame(&mut self) -> Result<(), Error> {
        if self.head.count == 0 {
            return Ok(());
        }
        let mut frame = Vec::new();
        encode_frame(self.head, &self.records, COMPRESS_FROM, &mut frame);
        self.file.write_at(&frame, self.len).map_err(Error::io("write", &self.path))?;
        self.len += frame.len() as u64;
        self.records.clear();
        // Nobody reads the file before all of it is on disk.
        let number = self.head.number + self.head.count;
        self.head = FrameHead { number, count: 0, durable: number, ..self.head };
        Ok(())
    }
}

impl<'a> Pieces<'a> {
    pub(crate) fn new(disk: &'a dyn Disk, dir: &'a str, kind: LogKind, salt: u32) -> Self {
        Self { disk, dir, kind, salt, unnamed: Vec::new(), open: None }
    }

    fn path(&self, first: u64) -> String {
        format!("{}/copy-{first:020}", self.dir)
    }

    /// Adds a record. Numbers must ascend.
    ///
    /// # Errors
    /// Failed IO.
    pub(crate) fn add(&mut self, number: u64, record: &[u8]) -> Result<(), Error> {
        if self.open.as_ref().is_none_or(|it| it.head.number + it.head.count != number) {
            self.end_piece()?;
            self.begin_piece(number)?;
        }
        let piece = self.open.as_mut().expect("one is begun");
        if FRAME_RECORDS_TARGET <= piece.records.len().max(record.len()) {
            piece.end_frame()?;
        }
        varint::put(record.len() as u64, &mut piece.records);
        piece.records.extend_from_slice(record);
        piece.head.count += 1;
        Ok(())
    }

    fn begin_piece(&mut self, first: u64) -> Result<(), Error> {
        let (path, salt) = (self.path(first), self.salt);
        // An interrupted repair may have left it.
        remove_durably(self.disk, self.dir, &path)?;
        let file = self.disk.create(&path).map_err(Error::io("create", &path))?;
        self.unnamed.push(first);
        let header = encode_segment_header(self.kind, SegmentHead { salt, first });
        file.write_at(&header, 0).map_err(Error::io("write", &path))?;
        let head = FrameHead { salt, number: first, count: 0, durable: first };
        let len = SEGMENT_HEADER_SIZE as u64;
        self.open = Some(Piece { file, path, len, head, records: Vec::new() });
        Ok(())
    }

    fn end_piece(&mut self) -> Result<(), Error> {
        let Some(mut piece) = self.open.take() else { return Ok(()) };
        piece.end_frame()?;
        piece.file.sync().map_err(Error::io("sync", &piece.path))
    }

    /// Makes segments of the pieces from record `from` on, in the place of any with their names.
    /// The last comes first, as each hides what follows it in the segment that they are cut from.
    ///
    /// # Errors
    /// Failed IO.
    pub(crate) fn name_from(&mut self, from: u64) -> Result<(), Error> {
        self.end_piece()?;
        while let Some(first) = self.unnamed.pop_if(|first| from <= *first) {
            let (path, name) = (self.path(first), segment_path(self.dir, first));
            self.disk.rename(&path, &name).map_err(Error::io("rename", &path))?;
            self.disk.sync_dir(self.dir).map_err(Error::io("sync", self.dir))?;
        }
        Ok(())
    }
}

impl Drop for Pieces<'_> {
    /// A repair that has run out of room must not leave the disk full.
    fn drop(&mut self) {
        for first in &self.unnamed {
            let _ = self.disk.remove(&self.path(*first));
        }
    }
}
