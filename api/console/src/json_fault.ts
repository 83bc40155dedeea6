// Explains JSON syntax errors. The messages of JSON.parse are not used, because they differ between browsers and some
// omit the position.

/** Says where a text stops being JSON, and what belongs there; '' if it is JSON. */
export function faultOf(text: string, hint = ''): string {
  const stop = stopOf(text)
  if (!stop) {
    return ''
  }
  const before = text.slice(0, stop.at)
  const lines = (stop.at < text.length ? before : text.trimEnd()).split('\n')
  const column = [...(lines.at(-1) ?? '')].length + 1
  const [found] = text.slice(stop.at)
  let fault = `unexpected ${JSON.stringify(found)} in column ${column}; expected ${stop.expected}`
  if (found === undefined) {
    fault = text.trim() ? 'it ends too early' : 'it is empty'
  } else if ('}]'.includes(found) && before.trimEnd().endsWith(',')) {
    fault = `remove the comma before the ${found} in column ${column}`
  }
  const line = text.trimEnd().includes('\n') ? ` (line ${lines.length})` : ''
  return `This is not JSON${line}: ${fault}. ${hint}`.trimEnd()
}

/** Finds the first character that JSON does not allow. */
function stopOf(text: string): { at: number; expected: string } | undefined {
  let at = 0
  const take = (pattern: RegExp) => {
    pattern.lastIndex = at
    const found = pattern.exec(text)?.[0]
    at += found?.length ?? 0
    return found
  }
  const next = (pattern: RegExp) => {
    take(/[ \t\r\n]*/y)
    return take(pattern)
  }
  // Each of these parsers returns '' on success, or else what it expected at the point of failure.
  const restOfString = () => {
    while (take(/[ !#-[\]-\uffff]+|\\(["\\/bfnrt]|u[\da-fA-F]{4})/y)) {}
    if (take(/\\(u[\da-fA-F]*)?/y)) {
      return 'an escape such as \\n, \\\\ or \\u00fc'
    }
    return take(/"/y) ? '' : 'a closing quote, or an escape such as \\n'
  }
  const name = () => (next(/"/y) ? restOfString() || (next(/:/y) ? '' : 'a colon') : 'a name in double quotes')
  const scalar = () => {
    if (next(/"/y)) {
      return restOfString()
    }
    const number = take(/-?(0|[1-9]\d*)(\.(?!\d)|(\.\d+)?([eE][+-]?\d*)?)|-/y)
    if (number) {
      return /\d$/.test(number) ? '' : 'a digit'
    }
    return take(/true|false|null/y) ? '' : 'a value'
  }

  const open: string[] = [] // stack of expected closing brackets
  for (;;) {
    let expected = open.at(-1) === '}' ? name() : ''
    const bracket = expected ? undefined : next(/\{[ \t\r\n]*\}?|\[[ \t\r\n]*\]?/y)
    if (bracket && !/[}\]]$/.test(bracket)) {
      open.push(bracket[0] === '{' ? '}' : ']')
      continue
    }
    expected ||= bracket ? '' : scalar()
    if (expected) {
      return { at, expected }
    }
    while (open.length > 0 && next(open.at(-1) === '}' ? /\}/y : /\]/y)) {
      open.pop()
    }
    if (open.length === 0) {
      return next(/$/y) === undefined ? { at, expected: 'nothing more' } : undefined
    }
    if (!next(/,/y)) {
      return { at, expected: `a comma or ${open.at(-1)}` }
    }
  }
}
