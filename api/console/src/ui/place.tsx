import { useState } from 'preact/hooks'
import type { Schemas } from '../api'
import { count, timeField } from '../format'
import { Field } from './command'
import { Note } from './page'

const kinds = { latest: 'the end', earliest: 'the beginning', offset: 'an offset', time: 'a time' }

/** Date.parse alone would also take numbers such as -1. */
const isTime = (from: string) => /^\d{4}-\d\d-\d\d/.test(from) && !Number.isNaN(Date.parse(from))

/** An input for a start position in a stream, as the API's from parameter takes it. */
export function Place({ name, value, onChange }: { name: string; value: string; onChange: (value: string) => void }) {
  const kind = value in kinds ? value : isTime(value) ? 'time' : 'offset'
  return (
    <>
      <Field name={name}>
        <select
          value={kind}
          onChange={(e) => {
            const chosen = e.currentTarget.value
            onChange({ offset: '0', time: new Date(Date.now() - 3600_000).toISOString() }[chosen] ?? chosen)
          }}
        >
          {Object.entries(kinds).map(([kind, text]) => (
            <option key={kind} value={kind}>
              {text}
            </option>
          ))}
        </select>
      </Field>
      {kind === 'offset' && (
        <Field name="Offset">
          <input type="number" min="0" required value={value} onInput={(e) => onChange(e.currentTarget.value)} />
        </Field>
      )}
      {kind === 'time' && <Time value={value} onChange={onChange} />}
    </>
  )
}

/** A field that keeps half a time while somebody types it. */
function Time({ value, onChange }: { value: string; onChange: (value: string) => void }) {
  const [unfinished, setUnfinished] = useState<string>()
  return (
    <Field name="Time">
      <input
        {...timeField.attributes}
        value={unfinished ?? timeField.write(value)}
        onInput={({ currentTarget: { value: typed, validity } }) => {
          setUnfinished(validity.valid ? undefined : typed)
          onChange((validity.valid && timeField.read(typed)) || value)
        }}
      />
    </Field>
  )
}

/** Warns if retention has removed messages that a start at the beginning or at a time asks for. */
export function Trimmed({ stream, from }: { stream?: Schemas['StreamStatus']; from: string }) {
  const { first = 0, trimmedUntil = '' } = stream ?? {}
  const gone = first > 0 && (from === 'earliest' || (isTime(from) && Date.parse(from) <= Date.parse(trimmedUntil)))
  return gone ? <Note kind="warn">Retention has removed the messages before offset {count(first)}.</Note> : null
}
