import { glob, readFile } from 'node:fs/promises'
import { basename, join } from 'node:path'

/** Returns the components that have a Command, as "file Component", each with the names of that Command's props. */
export async function dialogsInSource(): Promise<Map<string, string[]>> {
  const found = new Map<string, string[]>()
  for await (const file of glob(join(import.meta.dirname, '../src/**/*.tsx'))) {
    for (const part of (await readFile(file, 'utf8')).split(/^(?=(?:export )?(?:default )?(?:function|const) )/m)) {
      const name = `${basename(file, '.tsx')} ${/(?:function|const) (\w+)/.exec(part)?.[1]}`
      for (const [n, command] of part
        .split(/<Command\s/)
        .slice(1)
        .entries()) {
        found.set(n === 0 ? name : `${name} ${n + 1}`, command.match(/(?<=^\s*)\w+(?==|$)/gm) ?? [])
      }
    }
  }
  return found
}

/** Returns the dialogs whose Command has a prop. */
export const having = (dialogs: Map<string, string[]>, prop: string): string[] =>
  [...dialogs].flatMap(([name, props]) => (props.includes(prop) ? name : []))
