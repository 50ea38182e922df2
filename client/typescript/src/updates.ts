// The changes of an update, as a transaction's step and the body of a PATCH have them.

import { ttlText } from "./encoding.js";
import type { FieldOptions } from "./options.js";

/** Separates the `FieldOptions` from other options. `changes` has them as JSON, and is undefined if none is given. */
export function takeChanges<T extends FieldOptions>(options: T): { changes?: object; rest: Omit<T, keyof FieldOptions> } {
  const { ifEqual, ifNotEqual, initial, initialTtl, remove, append, include, ...rest } = options;
  // JSON would leave the field out, and the update would then be unconditional.
  if ([ifEqual, ifNotEqual].some((fields) => Object.values(fields ?? {}).includes(undefined))) throw new TypeError("expected a value to compare with, or null");
  const changes = { if_equal: ifEqual, if_not_equal: ifNotEqual, initial, initial_ttl: ttlText(initialTtl), remove, append, include };
  return { changes: Object.values(changes).some((it) => it !== undefined) ? changes : undefined, rest };
}
