// Prints the public API of the TypeScript client, one fact a line.
//
//   node typescript-api.mjs FOLDER     the folder of the package; NODE_PATH must lead to version 6 of `typescript`
//
// Releases have recorded these lines, so their wording never changes. `check-client-apis` compares them.
// What a caller passes in may become more general, so each alternative that it accepts is a fact of its own. What a caller gets
// back may not, so its whole type is one fact. Parameters go by their positions, because callers never write their names.
// Only classes go by their names. Other types are spelled out where they are used, so that giving one a name changes no fact.

import { createRequire } from "node:module";
import { resolve } from "node:path";

// The path leads from the copy of this file that scripts/checks/lint examines to the compiler that it has installed.
/** @import Compiler from "../../../../typescript-linters/node_modules/typescript/lib/typescript.js" */
/** @type {typeof Compiler} */
const ts = createRequire(import.meta.url)("typescript");

const folder = resolve(process.argv[2]);
const { config } = ts.readConfigFile(`${folder}/tsconfig.json`, ts.sys.readFile);
const program = ts.createProgram([`${folder}/src/index.ts`], ts.parseJsonConfigFileContent(config, ts.sys, folder).options);
const checker = program.getTypeChecker();
const index = program.getSourceFile(`${folder}/src/index.ts`);
const indexModule = index && checker.getSymbolAtLocation(index);
if (!indexModule) throw new Error(`${folder}/src/index.ts is not a module`);

/** The public name of each exported declaration. @type {Map<Compiler.Symbol, string>} */
const exported = new Map(checker.getExportsOfModule(indexModule).map((symbol) => [declarationOf(symbol), symbol.name]));
/** @type {Set<string>} */
const facts = new Set();
/** The types that callers provide somewhere, and those that they receive. @type {Set<Compiler.Type>[]} */
const [inputs, outputs] = [new Set(), new Set()];
/** The types whose fields are being described, so that one that contains itself comes to an end. @type {Set<Compiler.Type>} */
const enclosing = new Set();

/** @param {Compiler.Symbol} symbol */
function declarationOf(symbol) {
  return symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
}

/** Whether the package declares it, and not the standard library. @param {Compiler.Symbol | undefined} symbol */
function isOwn(symbol) {
  return symbol?.declarations?.some((node) => !program.isSourceFileDefaultLibrary(node.getSourceFile())) ?? false;
}

/** The name of an exported class, and otherwise nothing. @param {Compiler.Type} type */
function className(type) {
  return type.symbol?.flags & ts.SymbolFlags.Class ? exported.get(type.symbol) : undefined;
}

/** The members of a union, or the type itself. @param {Compiler.Type} type @returns {Compiler.Type[]} */
function alternativesOf(type) {
  if (type.flags & ts.TypeFlags.TypeParameter) return alternativesOf(type.getConstraint() ?? checker.getUnknownType());
  return type.isUnion() ? type.types : [type];
}

/** What an array, a promise or a generator holds, or the parts of a tuple. @param {Compiler.Type} type */
function contentsOf(type) {
  const reference = /** @type {Compiler.TypeReference} */ (type);
  if (!(type.flags & ts.TypeFlags.Object && reference.objectFlags & ts.ObjectFlags.Reference)) return [];
  // The arguments of the others, and further arguments of these, change with the version of the standard library.
  const holdsValues = /Array$|^Promise$|Iterable$|Generator$/.test(type.symbol?.name) && type.symbol.name !== "Uint8Array";
  return checker.getTypeArguments(reference).slice(0, checker.isTupleType(type) ? undefined : Number(holdsValues));
}

/** The public fields and methods, inherited ones included. @param {Compiler.Type} type */
function membersOf(type) {
  if (!(type.flags & (ts.TypeFlags.Object | ts.TypeFlags.Intersection))) return [];
  return type.getProperties().filter((member) => {
    const modifiers = member.valueDeclaration ? ts.getCombinedModifierFlags(member.valueDeclaration) : 0;
    return isOwn(member) && !member.name.startsWith("#") && !(modifiers & ts.ModifierFlags.NonPublicAccessibilityModifier);
  });
}

/**
 * Unlike the compiler's own text, this has no names that are private to the package, and its order is fixed.
 * @param {Compiler.Type} type
 * @returns {string}
 */
function nameOf(type) {
  const name = className(type);
  if (name) return name;
  if (type.flags & ts.TypeFlags.Boolean) return "boolean";
  if (type.isUnion()) return type.types.map(nameOf).sort().join(" | ");
  if (type.flags & ts.TypeFlags.TypeParameter) return "generic";
  if (type.getCallSignatures().length > 0) return "function";
  if (!(type.flags & (ts.TypeFlags.Object | ts.TypeFlags.Intersection | ts.TypeFlags.Conditional))) return checker.typeToString(type);
  const contents = contentsOf(type).map(nameOf).join(", ");
  if (checker.isTupleType(type)) return `[${contents}]`;
  if (type.symbol && !isOwn(type.symbol) && !type.symbol.name.startsWith("__")) return type.symbol.name + (contents && `<${contents}>`);
  const values = type.getStringIndexType();
  if (values) return `Record<${nameOf(values)}>`;
  // The objects in a union differ by a field with a constant value, such as `action`.
  const tag = membersOf(type).find((member) => checker.getTypeOfSymbol(member).isStringLiteral());
  return tag ? `{${tag.name}=${nameOf(checker.getTypeOfSymbol(tag))}}` : "{}";
}

/**
 * Calls `describe` for the object types within a type, except for the exported classes, which are described on their own.
 * @param {string} place
 * @param {Compiler.Type} type
 * @param {(subject: string, type: Compiler.Type) => void} describe
 */
function forEachObject(place, type, describe) {
  for (const alternative of alternativesOf(type)) {
    if (className(alternative) || enclosing.has(alternative)) continue;
    enclosing.add(alternative);
    for (const content of contentsOf(alternative)) forEachObject(`${place}[]`, content, describe);
    if (membersOf(alternative).length > 0) describe(place + nameOf(alternative).replace("{}", ""), alternative);
    enclosing.delete(alternative);
  }
}

/** A value that the caller provides. @param {string} subject @param {Compiler.Type} type */
function describeInput(subject, type) {
  for (const alternative of alternativesOf(type)) {
    if (alternative.flags & ts.TypeFlags.Undefined) continue;
    const element = checker.isArrayType(alternative) ? contentsOf(alternative)[0] : undefined;
    const values = alternative.getStringIndexType();
    if (element) describeInput(`${subject}[]`, element);
    else if (values) describeInput(`${subject}[string]`, values);
    else facts.add(`${subject}: accepts ${nameOf(alternative)}`);
  }
  forEachObject(subject, type, describeInputFields);
}

/** @param {string} subject @param {Compiler.Type} type */
function describeInputFields(subject, type) {
  inputs.add(type);
  const required = [];
  for (const field of membersOf(type)) {
    if (field.flags & ts.SymbolFlags.Optional) facts.add(`${subject}.${field.name}: is optional`);
    else required.push(field.name);
    describeInput(`${subject}.${field.name}`, checker.getTypeOfSymbol(field));
  }
  facts.add(`${subject}: requires only [${required.sort().join(" ")}]`);
}

/** A value that the caller receives. @param {string} subject @param {Compiler.Type} type */
function describeOutput(subject, type) {
  facts.add(`${subject}: gives ${nameOf(type)}`);
  forEachObject(subject, type, describeMembers);
}

/** @param {string} subject @param {Compiler.Type} type */
function describeMembers(subject, type) {
  outputs.add(type);
  for (const member of membersOf(type)) {
    const name = checker.symbolToString(member);
    const path = name.startsWith("[") ? subject + name : `${subject}.${name}`;
    if (member.flags & ts.SymbolFlags.Method) describeFunction(path, checker.getTypeOfSymbol(member));
    else describeOutput(path, checker.getTypeOfSymbol(member));
  }
}

/** @param {string} subject @param {Compiler.Type} type */
function describeFunction(subject, type) {
  for (const signature of type.getCallSignatures()) {
    describeParameters(subject, signature);
    describeOutput(`${subject}()`, signature.getReturnType());
  }
}

/** @param {string} subject @param {Compiler.Signature} signature */
function describeParameters(subject, signature) {
  const required = [];
  for (const [position, parameter] of signature.parameters.entries()) {
    const node = /** @type {Compiler.ParameterDeclaration} */ (parameter.valueDeclaration);
    if (node.dotDotDotToken || checker.isOptionalParameter(node)) facts.add(`${subject}(${position}): is optional`);
    else required.push(position);
    describeInput(`${subject}(${position})`, checker.getTypeOfSymbol(parameter));
  }
  facts.add(`${subject}(): requires only [${required.join(" ")}]`);
}

/** @param {string} name @param {Compiler.Type} type */
function describeBases(name, type) {
  for (const base of type.getBaseTypes() ?? []) {
    if (className(base) || !isOwn(base.symbol)) facts.add(`${name}: extends ${nameOf(base)}`);
    describeBases(name, base);
  }
}

// A class that is exported with `export type` does not exist at run time, so nobody can call its constructor or use `instanceof`.
const values = new Set(checker.getPropertiesOfType(checker.getTypeOfSymbol(indexModule)).map((symbol) => symbol.name));
for (const symbol of checker.getExportsOfModule(indexModule)) {
  const name = symbol.name;
  const declaration = declarationOf(symbol);
  const isValue = values.has(name) && !symbol.declarations?.some(ts.isTypeOnlyImportOrExportDeclaration);
  facts.add(`${name}: is exported`);
  if (declaration.flags & ts.SymbolFlags.Class) {
    describeBases(name, checker.getDeclaredTypeOfSymbol(declaration));
    describeMembers(name, checker.getDeclaredTypeOfSymbol(declaration));
  }
  if (!isValue) continue;
  const value = checker.getTypeOfSymbol(declaration);
  facts.add(`${name}: exists at run time`);
  for (const signature of value.getConstructSignatures()) describeParameters(`new ${name}`, signature);
  describeFunction(name, value);
  describeMembers(`typeof ${name}`, value);
}
for (const [declaration, name] of exported) {
  if (!(declaration.flags & (ts.SymbolFlags.TypeAlias | ts.SymbolFlags.Interface))) continue;
  // A type that callers only ever receive may gain fields that are always present.
  const type = checker.getDeclaredTypeOfSymbol(declaration);
  if (inputs.has(type) || !outputs.has(type)) describeInput(name, type);
  if (outputs.has(type)) describeMembers(name, type);
}
console.log([...facts].sort().join("\n"));
