// A textarea turns CRLF and CR into LF. A payload has to keep the line endings that nobody has edited.

/** Returns a text as a textarea has it. */
export const withLF = (text: string): string => text.replace(/\r\n?/g, '\n')

/** Applies the new value of a textarea to the text that it showed. New lines end like the line at which the edit begins. */
export function applyEdit(text: string, value: string): string {
  const before = withLF(text).split('\n')
  const after = value.split('\n')
  const endings: string[] = text.match(/\r\n?|\n/g) ?? []
  const edited = after.findIndex((line, i) => line !== before[i])
  const added = after.length - before.length
  const endingOf = (i: number): string => {
    const old = edited < 0 || i < edited ? i : Math.max(edited, i - added)
    return endings[old] ?? endings.at(-1) ?? '\n'
  }
  return after.map((line, i) => (i < after.length - 1 ? line + endingOf(i) : line)).join('')
}
