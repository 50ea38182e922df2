// JSON with numbers that a `number` cannot hold: large integers, and exact decimals.

const NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|(-?\d[\d.eE+-]*)/g;
/** `JSON` cannot keep the digits of a number, so they pass through it as a string with this mark, which no value has. */
const MARK = `${crypto.getRandomValues(new Uint32Array(4)).join("_")}_`;
const MARKED = new RegExp(`"${MARK}([^"]*)"`, "g");

/** A number with exactly these digits. In a value it is written as a JSON number. For arithmetic, give `text` to a library. */
export class Decimal {
  readonly text: string;

  constructor(text: string) {
    if (typeof text !== "string" || !NUMBER.test(text)) throw new TypeError(`expected the digits of a number, such as "19.99", not ${JSON.stringify(text)}`);
    this.text = text;
  }

  toString(): string {
    return this.text;
  }

  /** Outside this client, JSON can keep the digits only as a string. */
  toJSON(): string {
    return this.text;
  }
}

export interface JsonOptions {
  /** Keeps all digits: an integer beyond 2^53 is a `bigint`, and a number with a fraction or an exponent a `Decimal`. */
  exact?: boolean;
}

function replace(this: Record<string, unknown>, name: string, it: unknown): unknown {
  if (typeof it === "bigint" || (typeof it === "string" && this[name] instanceof Decimal)) return MARK + it;
  const isLost = typeof it === "number" ? !Number.isFinite(it) : it instanceof Map || it instanceof Set || it instanceof Promise || it instanceof Blob;
  if (isLost) throw new TypeError(`JSON cannot express ${String(it)}`);
  return it;
}

/** Also writes `bigint` and `Decimal`. Refuses what `JSON.stringify` would silently turn into `null` or `{}`. */
export function stringify(value: unknown): string {
  const json: string | undefined = JSON.stringify(value, replace);
  if (json === undefined) throw new TypeError(`JSON cannot express ${typeof value}`);
  return json.replace(MARKED, "$1");
}

function revive(_: string, it: unknown): unknown {
  if (typeof it !== "string" || !it.startsWith(MARK)) return it;
  const digits = it.slice(MARK.length);
  if (/[.eE]/.test(digits)) return new Decimal(digits);
  return Number.isSafeInteger(Number(digits)) ? Number(digits) : BigInt(digits);
}

export function parse<T>(text: string, { exact }: JsonOptions = {}): T {
  // This comes first in any case, because the marks could make valid JSON of a text that is not.
  const value = JSON.parse(text);
  return exact ? JSON.parse(text.replace(STRING_OR_NUMBER, (all, digits) => (digits ? `"${MARK}${digits}"` : all)), revive) : value;
}
