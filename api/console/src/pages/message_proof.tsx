import { useState } from 'preact/hooks'
import { address, call, callForText } from '../api'
import { save } from '../ui/download'

const keyFile = 'leat.pub'

async function publicKeys(): Promise<string> {
  const { keys = [] } = await call('get', '/v1/log/checkpoint', {})
  if (keys.length === 0) {
    throw new Error('The broker has no signing key. See leat serve --signing-key.')
  }
  return `${keys.join('\n')}\n`
}

/** Links to the proof of a message, and to the key that verifies it. A plain download would hide why the broker has none. */
export function ProofFile({ of: id }: { of: number }) {
  const [refusal, setRefusal] = useState('')
  const proofFile = `proof-${id}.json`
  const path = { id }
  const download = (name: string, type: string, fetchText: () => Promise<string>) => async (event: MouseEvent) => {
    event.preventDefault()
    try {
      save(name, new Blob([await fetchText()], { type }))
      setRefusal('')
    } catch (error) {
      setRefusal(error instanceof Error ? error.message : String(error))
    }
  }
  return (
    <p class="quiet">
      <a
        href={address('/v1/messages/{id}/proof', { path })}
        download={proofFile}
        onClick={download(proofFile, 'application/json', () => callForText('get', '/v1/messages/{id}/proof', { path }))}
      >
        Download a proof
      </a>{' '}
      of this history, and{' '}
      <a href="/v1/log/checkpoint" download={keyFile} onClick={download(keyFile, 'application/octet-stream', publicKeys)}>
        the broker's public key
      </a>
      , for{' '}
      <code>
        leat verify --proof {proofFile} --key {keyFile}
      </code>
      . <span role="status">{refusal}</span>
    </p>
  )
}
