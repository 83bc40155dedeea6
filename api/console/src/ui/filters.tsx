import type { ComponentChildren } from 'preact'
import { useLayoutEffect, useState } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import { timeField } from '../format'
import { Field } from './command'
import { Parts, useOutdated, useOutdatedParts } from './outdated'
import { Note } from './page'
import { withoutCursors } from './paging'

interface FiltersProps {
  /** The text of the button. Without a button, changes take effect at once. */
  label?: string
  children: ComponentChildren
  /** Content shown after the button. */
  more?: ComponentChildren
  /** What follows from the submitted fields and can start something. It is hidden while the fields differ from those. */
  result?: ComponentChildren
  onSubmit?: () => void
}

/** A form that stores its fields in the URL, so that links reproduce the view. */
export function Filters({ label, children, more, result, onSubmit }: FiltersProps) {
  const [, setQuery] = useSearchParams()
  const [edited, report] = useOutdatedParts()
  return (
    <>
      <form
        class="row filter"
        onInput={(event) => label || event.currentTarget.requestSubmit()}
        onSubmit={(event) => {
          event.preventDefault()
          onSubmit?.()
          const fields = [...event.currentTarget.elements] as HTMLInputElement[]
          setQuery(
            (before) => {
              const query = withoutCursors(before)
              for (const { name, type, value } of fields.filter((field) => field.name)) {
                const text = parameterOf(type, value)
                text ? query.set(name, text) : query.delete(name)
              }
              return query
            },
            { replace: !label },
          )
        }}
      >
        <Parts.Provider value={report}>{children}</Parts.Provider>
        {label && (
          <button type="submit" class="main">
            {label}
          </button>
        )}
        {more}
      </form>
      {result && (edited ? <Note>The form has changed. Press {label} to see what follows from it.</Note> : result)}
    </>
  )
}

const parameterOf = (type: string, value: string) => (type === 'datetime-local' && timeField.read(value)) || value.trim()

/** Keeps a field from submitting what no address may have. */
const bounds: Record<string, object> = { 'datetime-local': { ...timeField.attributes, required: false }, number: { min: 0 } }

interface FilterProps {
  /** The name of the query parameter. */
  name: string
  label: string
  hint?: string
  type?: 'text' | 'search' | 'number' | 'datetime-local'
  placeholder?: string
  pattern?: string
  required?: boolean
  /** The options of a choice, which takes effect at once. */
  children?: ComponentChildren
}

/** A field of a Filters. It keeps what somebody writes while the page changes around it. */
export function Filter({ name, label, hint, type = 'text', children, ...more }: FilterProps) {
  const [query] = useSearchParams()
  const kept = query.get(name) ?? ''
  const shown = kept && type === 'datetime-local' ? timeField.write(kept) : kept
  const [text, setText] = useState(shown)
  useLayoutEffect(() => setText(shown), [shown]) // useEffect runs later, and would overwrite what was typed meanwhile
  const [unreadable, setUnreadable] = useState(false) // half a date has no value, and causes no input event
  useOutdated(unreadable || parameterOf(type, text) !== parameterOf(type, shown))
  const read = ({ currentTarget: { value, validity } }: { currentTarget: HTMLInputElement | HTMLSelectElement }) => {
    setText(value)
    setUnreadable(validity.badInput)
  }
  if (children) {
    return (
      <Field name={label} hint={hint}>
        <select
          name={name}
          value={text}
          onChange={(e) => {
            read(e)
            e.currentTarget.form?.requestSubmit()
          }}
        >
          {children}
        </select>
      </Field>
    )
  }
  // Preact's types pair each type of input with its ARIA roles, and so accept no union of types.
  return (
    <Field name={label} hint={hint}>
      <input name={name} type={type as 'text'} {...bounds[type]} value={text} onInput={read} onKeyUp={read} {...more} />
    </Field>
  )
}

/** A choice of a Filters. none is the text of the option that leaves its parameter out. */
export function Choice({ none, of, ...filter }: { name: string; label: string; none: string; of: Record<string, string> }) {
  return (
    <Filter {...filter}>
      <option value="">{none}</option>
      {Object.entries(of).map(([value, text]) => (
        <option key={value} value={value}>
          {text}
        </option>
      ))}
    </Filter>
  )
}
