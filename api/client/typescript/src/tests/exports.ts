// Usage: node exports.js NEW OLD... For each OLD entry point, prints a JSON list of the exports that NEW no longer
// offers. Run by "make compat".

import assert from 'node:assert/strict'
import { dirname } from 'node:path'
import ts from 'typescript'

const entries = process.argv.slice(2)
const program = ts.createProgram(entries, {
  strict: true,
  target: ts.ScriptTarget.ESNext,
  module: ts.ModuleKind.Preserve,
  types: [],
})
const checker = program.getTypeChecker()

/** The exported types by name, and the exported values as "typeof name". */
function exportsOf(entry: string): Map<string, ts.Type> {
  const file = program.getSourceFile(entry)
  const module = file && checker.getSymbolAtLocation(file)
  assert(module, `${entry} is not a module`)
  const types = new Map<string, ts.Type>()
  for (const exported of checker.getExportsOfModule(module)) {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported
    if (symbol.flags & ts.SymbolFlags.Type) types.set(exported.name, checker.getDeclaredTypeOfSymbol(symbol))
    if (symbol.flags & ts.SymbolFlags.Value) types.set(`typeof ${exported.name}`, checker.getTypeOfSymbol(symbol))
  }
  return types
}

function isPublic(member: ts.Symbol): boolean {
  const isPrivate = (node: ts.Declaration) => ts.getCombinedModifierFlags(node) & ts.ModifierFlags.Private
  const isInternal = member.getJsDocTags().some((tag) => tag.name === 'internal')
  return !/^(#|__|prototype$)/.test(member.name) && !member.declarations?.some(isPrivate) && !isInternal
}

const text = (type: ts.Type) => checker.typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation)

/** Classes and type parameters of two versions are never assignable, so equal text counts as well. */
function fits(source: ts.Type, target: ts.Type): boolean {
  return text(source) === text(target) || checker.isTypeAssignableTo(source, target)
}

function signatures(type: ts.Type): ts.Signature[] {
  return [...type.getCallSignatures(), ...type.getConstructSignatures()]
}

/** A parameter may gain optional members by an intersection, which fits cannot see if the parameter is generic. */
function takes(before: ts.Type, after: ts.Type): boolean {
  const partsOf = (type: ts.Type) => (type.isIntersection() ? type.types : [type])
  const [old, now] = [partsOf(before.getNonNullableType()), partsOf(after.getNonNullableType())]
  const hasOnlyOptions = (part: ts.Type) =>
    part.getProperties().length > 0 && part.getProperties().every((member) => member.flags & ts.SymbolFlags.Optional)
  const added = now.filter((part) => !old.map(text).includes(text(part)))
  const extended = added.length > 0 && now.length - added.length === old.length && added.every(hasOnlyOptions)
  return extended || fits(before, after)
}

function takesSameCalls(before: ts.Signature, after: ts.Signature): boolean {
  const required = (s: ts.Signature) => s.getDeclaration()?.parameters.filter((p) => !checker.isOptionalParameter(p)).length ?? 0
  const accepted = before.parameters.every((parameter, i) => {
    const successor = after.parameters[i]
    return successor && takes(checker.getTypeOfSymbol(parameter), checker.getTypeOfSymbol(successor))
  })
  return accepted && required(after) <= required(before) && fits(after.getReturnType(), before.getReturnType())
}

function callable(before: ts.Type, after: ts.Type): boolean {
  return signatures(before).every((old) => signatures(after).some((now) => takesSameCalls(old, now)))
}

/** A generic type of one version is not assignable to that of another, so their members are compared instead. */
function accepts(before: ts.Type, after: ts.Type): boolean {
  if (!before.isClassOrInterface() || !before.typeParameters) return checker.isTypeAssignableTo(before, after)
  const isOptional = (member?: ts.Symbol) => !member || (member.flags & ts.SymbolFlags.Optional) !== 0
  return after.getProperties().every((member) => {
    const old = before.getProperty(member.name)
    return (
      (isOptional(member) || !isOptional(old)) && (!old || fits(checker.getTypeOfSymbol(old), checker.getTypeOfSymbol(member)))
    )
  })
}

function* breaks(name: string, before: ts.Type, after: ts.Type): Generator<string> {
  const isInput = name.endsWith('Options') || (before.isUnion() && before.types.every((type) => type.isLiteral()))
  if (!callable(before, after) || (isInput && !accepts(before, after))) yield `${name}: changed`
  for (const member of before.getProperties().filter(isPublic)) {
    const successor = after.getProperty(member.name)
    if (!successor || !isPublic(successor)) {
      yield `${name}.${member.name}: removed`
      continue
    }
    const [old, now] = [checker.getTypeOfSymbol(member), checker.getTypeOfSymbol(successor)]
    const compatible = signatures(old).length > 0 ? callable(old, now) : isInput || fits(now, old)
    if (!compatible) yield `${name}.${member.name}: changed`
  }
}

// Fail on compile errors. Code that does not compile is typed as "any", which would look compatible with every release.
const folder = dirname(entries[0] ?? '')
const sources = program
  .getSourceFiles()
  .filter(({ fileName }) => dirname(fileName) === folder && !fileName.endsWith('/openapi.ts'))
const errors = sources.flatMap((file) => [...program.getSyntacticDiagnostics(file), ...program.getSemanticDiagnostics(file)])
assert(sources.length > 0 && errors.length === 0, ts.formatDiagnostics(errors, ts.createCompilerHost({})))

const [current, ...releases] = entries.map(exportsOf)
assert(current && releases.length > 0 && releases.every((released) => released.size > 0), 'usage: exports.js NEW OLD...')
const report = releases.map((released) =>
  [...released].flatMap(([name, before]) => {
    const after = current.get(name)
    return after ? [...breaks(name, before, after)] : [`${name}: removed`]
  }),
)
console.log(JSON.stringify(report))
