import { useState } from 'preact/hooks'
import { address, callForText } from '../api'
import { save } from '../ui/download'

/** A link to the proof of a message. A plain download would hide why the broker has none. */
export function ProofFile({ of: id }: { of: number }) {
  const [refusal, setRefusal] = useState('')
  const name = `proof-${id}.json`
  async function download(event: MouseEvent) {
    event.preventDefault()
    try {
      const proof = await callForText('get', '/v1/messages/{id}/proof', { path: { id } })
      save(name, new Blob([proof], { type: 'application/json' }))
      setRefusal('')
    } catch (error) {
      setRefusal(error instanceof Error ? error.message : String(error))
    }
  }
  return (
    <p class="quiet">
      <a href={address('/v1/messages/{id}/proof', { path: { id } })} download={name} onClick={download}>
        Download a proof
      </a>{' '}
      of this history, for <code>leat verify --proof</code>. <span role="status">{refusal}</span>
    </p>
  )
}
