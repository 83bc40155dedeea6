import { useState } from 'preact/hooks'
import { call, type Schemas } from '../api'
import { RawJSON, write } from '../json'
import { faultOf } from '../json_fault'
import { applyEdit, withLF } from '../line_endings'
import { useGet } from '../live'
import { someChannel, useRights } from '../rights'
import { ChannelInput, Command, Field } from '../ui/command'
import { Note, Response } from '../ui/page'
import { textOf } from '../ui/payload'
import { ChannelLink, MessageLink } from '../ui/value'
import { base64, isJSON } from './lines'

/** The fields that somebody has edited. The broker keeps the others, byte for byte. */
type Edits = Partial<Record<'payload' | 'contentType' | 'routingKey' | 'headers' | 'to', string>>

/** Replaces a dead letter with a corrected message. */
export function Correct({ of, over }: { of: Schemas['StoredMessage']; over: boolean }) {
  const may = useRights()
  const { messageId: id, channel } = of
  const whole = useGet('/v1/messages/{id}', { path: { id } })
  const [edits, setEdits] = useState<Edits>({})
  return (
    <Command
      allowed={may('recover', channel) && may('publish', someChannel)}
      over={over}
      label="Correct"
      title={`Correct message ${id}`}
      run={async () => {
        const { payload, contentType, routingKey, headers, to } = edits
        const body = {
          payloadBase64: payload === undefined ? undefined : base64(payload),
          headers: headers === undefined ? undefined : new RawJSON(headers.trim() || '{}'),
          contentType,
          routingKey,
          to: to || undefined,
        }
        const result = await call('post', '/v1/queues/{name}/dead-letters/{id}/correct', { path: { name: channel, id }, body })
        return (
          <Note kind={result.circuitOpen || result.deadLettered ? 'warn' : 'good'}>
            Message <MessageLink id={result.messageId} /> in <ChannelLink name={result.channel} /> replaces the dead letter.
            {result.circuitOpen && (
              <p>
                The circuit of its routing key still holds back the other messages. Close it once the correction is processed.
              </p>
            )}
            {result.deadLettered && (
              <p>It is held behind the circuit of its routing key, and is delivered in its turn when that closes.</p>
            )}
          </Note>
        )
      }}
    >
      <p>The correction is published as a new message, and the dead letter leaves {channel}. The log keeps both.</p>
      <Response of={whole}>{(message) => <Fields of={message} edits={edits} onChange={setEdits} />}</Response>
    </Command>
  )
}

function Fields({ of, edits, onChange }: { of: Schemas['StoredMessage']; edits: Edits; onChange: (edits: Edits) => void }) {
  const headers = write(of.headers ?? {})
  const stored = { payload: textOf(of), contentType: of.contentType ?? 'application/json', routingKey: of.routingKey, headers }
  const now = { ...stored, ...edits }
  const field = (name: keyof typeof stored) => ({
    value: now[name],
    onInput: (e: { currentTarget: { value: string } }) => onChange({ ...edits, [name]: e.currentTarget.value }),
  })
  const badPayload =
    edits.payload !== undefined && isJSON(now.contentType) ? faultOf(edits.payload, 'For a text, change the content type.') : ''
  const badHeaders = now.headers.trim() && faultOf(now.headers)
  return (
    <>
      {stored.payload === undefined ? (
        <p class="quiet">
          The payload is not text. To replace it, use <code>leat dead-letters correct --file</code>.
        </p>
      ) : (
        <Field name="Payload" hint={badPayload}>
          <textarea
            value={withLF(now.payload ?? '')}
            onInput={(e) => onChange({ ...edits, payload: applyEdit(now.payload ?? '', e.currentTarget.value) })}
            ref={(e) => e?.setCustomValidity(badPayload)}
            rows={8}
            spellcheck={false}
          />
        </Field>
      )}
      <Field name="Headers" hint={badHeaders}>
        <input {...field('headers')} ref={(e) => e?.setCustomValidity(badHeaders)} />
      </Field>
      <div class="fields">
        <Field name="Content type">
          <input {...field('contentType')} required />
        </Field>
        <Field name="Routing key">
          <input {...field('routingKey')} maxLength={255} />
        </Field>
        <Field name="Target channel">
          <ChannelInput value={edits.to ?? ''} placeholder={of.channel} onInput={(to) => onChange({ ...edits, to })} />
        </Field>
      </div>
    </>
  )
}
