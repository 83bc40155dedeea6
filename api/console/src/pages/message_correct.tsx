import { call, type Schemas } from '../api'
import { RawJSON, write } from '../json'
import { faultOf } from '../json_fault'
import { applyEdit, withLF } from '../line_endings'
import { someChannel, useRights } from '../rights'
import { ChannelInput, Command, Field } from '../ui/command'
import type { Form } from '../ui/form'
import { Note } from '../ui/page'
import { textOf } from '../ui/payload'
import { ChannelLink, MessageLink } from '../ui/value'
import { base64, isJSON } from './lines'

const fieldsOf = (of: Schemas['StoredMessage']) => ({
  payload: textOf(of),
  contentType: of.contentType ?? 'application/json',
  routingKey: of.routingKey,
  headers: write(of.headers ?? {}),
  to: '',
})

/** Replaces a dead letter with a corrected message. The broker keeps the fields that were not edited, byte for byte. */
export function Correct({ of }: { of: Schemas['StoredMessage'] }) {
  const may = useRights()
  const { messageId: id, channel } = of
  return (
    <Command
      allowed={may('recover', channel) && may('publish', someChannel)}
      label="Correct"
      title={`Correct message ${id}`}
      load={(signal) => call('get', '/v1/messages/{id}', { path: { id } }, { signal })}
      fields={fieldsOf}
      run={async ({ changes: { payload, contentType, routingKey, headers, to } }) => {
        const body = {
          payloadBase64: payload === undefined ? undefined : base64(payload),
          headers: headers === undefined ? undefined : new RawJSON(headers.trim() || '{}'),
          contentType,
          routingKey,
          to,
        }
        const result = await call('post', '/v1/queues/{name}/dead-letters/{id}/correct', { path: { name: channel, id }, body })
        return (
          <Note kind={result.circuitOpen || result.deadLettered ? 'warn' : 'good'}>
            Message <MessageLink id={result.messageId} channel={result.channel} /> in <ChannelLink name={result.channel} />{' '}
            replaces the dead letter.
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
      {(form) => (
        <>
          <p>The correction is published as a new message, and the dead letter leaves {channel}. The log keeps both.</p>
          <Fields {...form} />
        </>
      )}
    </Command>
  )
}

function Fields({ current, values: now, changes, set, field }: Form<ReturnType<typeof fieldsOf>, Schemas['StoredMessage']>) {
  const needsJSON = isJSON(now.contentType) && (changes.payload !== undefined || changes.contentType !== undefined)
  const badPayload = needsJSON && now.payload !== undefined ? faultOf(now.payload, 'For a text, change the content type.') : ''
  const badType = needsJSON && now.payload === undefined ? 'The payload is not text, so it is not JSON.' : ''
  const badHeaders = now.headers.trim() && faultOf(now.headers)
  return (
    <>
      {now.payload === undefined ? (
        <p class="quiet">
          The payload is not text. To replace it, use <code>leat dead-letters correct --file</code>.
        </p>
      ) : (
        <Field name="Payload" hint={badPayload}>
          <textarea
            value={withLF(now.payload ?? '')}
            onInput={(e) => set({ payload: applyEdit(now.payload ?? '', e.currentTarget.value) })}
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
        <Field name="Content type" hint={badType}>
          <input {...field('contentType')} ref={(e) => e?.setCustomValidity(badType)} required />
        </Field>
        <Field name="Routing key">
          <input {...field('routingKey')} maxLength={255} />
        </Field>
        <Field name="Target channel">
          <ChannelInput value={now.to} placeholder={current.channel} onInput={(to) => set({ to })} />
        </Field>
      </div>
    </>
  )
}
