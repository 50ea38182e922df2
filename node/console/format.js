// Numbers and times for people.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {number} value */
export const number = (value) => whole.format(value);
/** @param {number} value */
export const compact = (value) => short.format(value);
/** @param {number} us */
export const latency = (us) => (us < 999_500 ? `${compact(us / 1000)} ms` : `${compact(us / 1e6)} s`);
/** @param {number} value @param {string} thing */
export const count = (value, thing) => `${number(value)} ${thing}${value === 1 ? "" : "s"}`;
/** @param {number[]} values */
export const sum = (values) => values.reduce((all, value) => all + value, 0);

/** @param {number} bytes */
export function size(bytes) {
  const unit = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${(bytes / 1024 ** unit).toFixed(unit ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][unit]}`;
}

/** @param {number} ms */
export function duration(ms) {
  const s = Math.round(ms / 1000);
  if (s < 120) return `${s} s`;
  return s < 7200 ? `${Math.round(s / 60)} min` : s < 172_800 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86_400)} days`;
}

/** The time of a stamp, in UTC. @param {string} stamp */
export const time = (stamp) => new Date(parseInt(stamp)).toISOString().replace("T", " ");
/** A time as the API has it. @param {string} text */
export const isoTime = (text) => text.replace("T", " ");
/** The same without the fraction of a second. @param {string} text */
export const shortTime = (text) => isoTime(text).replace(/\.\d+/, "");
