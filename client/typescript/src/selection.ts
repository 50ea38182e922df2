// The conditions that select rows and jobs. They are those of updates.

import { checkOptions, toJson } from "./encoding.js";
import { Decimal, stringify } from "./numbers.js";
import type { Amounts, Conditions, Filter } from "./options.js";

/** Turns the amounts that are given as strings into numbers with all their digits. */
export const asNumbers = (amounts?: Amounts): object | undefined =>
  amounts && Object.fromEntries(Object.entries(amounts).map(([field, it]) => [field, typeof it === "string" ? new Decimal(it) : it]));

/** Returns the parts as JSON, or undefined if none is given. */
function encode(parts: Record<string, object | undefined>): string | undefined {
  const given = Object.values(parts).filter((part) => part !== undefined);
  // JSON would leave the field out, and so lift its condition.
  if (given.some((part) => Object.values(part).includes(undefined))) throw new TypeError("expected a value to compare with, or null");
  return given.length > 0 ? stringify(parts) : undefined;
}

/** Separates the `Conditions` from other options. `where` is the value of the parameter of that name. */
export function takeConditions<T extends Conditions>(options: T): { where?: string; rest: Omit<T, keyof Conditions> } {
  const { ifEqual, ifNotEqual, min, max, ...rest } = options;
  return { where: encode({ if_equal: ifEqual, if_not_equal: ifNotEqual, min: asNumbers(min), max: asNumbers(max) }), rest };
}

/** Returns a filter as JSON, or undefined if it has no parts. */
export function filterJson({ prefix, kinds, became, ifEqual, ifNotEqual, min, max, was, wasNot, wasMin, wasMax, ...rest }: Filter): string | undefined {
  checkOptions(rest);
  const ofValue = { if_equal: ifEqual, if_not_equal: ifNotEqual, min: asNumbers(min), max: asNumbers(max) };
  const ofPrevious = { was, was_not: wasNot, was_min: asNumbers(wasMin), was_max: asNumbers(wasMax) };
  return encode({ prefix: prefix === undefined ? undefined : toJson(prefix), kinds, became, ...ofValue, ...ofPrevious });
}
