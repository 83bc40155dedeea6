import { useState } from 'preact/hooks'
import { call, type Refusal, type Schemas } from '../api'
import { bytes, count, many } from '../format'
import { useGet } from '../live'
import { useRights } from '../rights'
import { Command, Field } from '../ui/command'
import { Copy } from '../ui/copy'
import { Empty } from '../ui/listing'
import { Note, Omitted, Page, Refused, Response, Section } from '../ui/page'
import { Facts, Table } from '../ui/table'
import { Ago } from '../ui/value'

/** Labels for what holds back log retention, keyed by the API's name. */
const keepers: Record<string, string> = {
  messages: 'messages in queues',
  unplaced: 'messages in queues',
  stream: 'streams',
  circuit: 'circuits',
  dedup: 'deduplication',
  republish: 'replays',
  checkpoint: 'the checkpoint',
  projection: 'statistics',
  open: 'new events',
  young: 'its age',
  unsealed: 'the next seal',
  unarchived: 'the archive',
  archive: 'a nightly archive',
}

/** Proves that nobody has changed the log, and shows what it is made of. */
export default function Audit() {
  const log = useGet('/v1/log', {}, { every: 30 })
  return (
    <Page title="Audit" about="A seal has a digest of all events before it. So a change of the past breaks the chain of seals.">
      <Response of={log}>
        {({ begin, partitions, seal, sealing }) => (
          <>
            <LastSeal of={seal} automatic={sealing} />
            <Verify dropped={begin > 1} />
            <Section title="Log partitions">
              <Table
                label="Partitions of the log"
                head={['#From', '#To', 'Events since', '#Size', 'Sealed', 'Archived', 'Pinned by']}
                empty="The log is empty."
              >
                {partitions.map((p) => (
                  <tr key={p.name}>
                    <td class="number">{count(Math.max(p.from, begin))}</td>
                    <td class="number">{count(p.to)}</td>
                    <td>{p.firstAt && <Ago at={p.firstAt} />}</td>
                    <td class="number">{bytes(p.bytes)}</td>
                    <td>{p.sealed ? 'yes' : 'not yet'}</td>
                    <td>{p.archived ? 'yes' : 'no'}</td>
                    <td>
                      {[...new Set(p.pins.map((pin) => keepers[pin.what] ?? pin.what))].join(', ') ||
                        'nothing: it can be dropped'}
                    </td>
                  </tr>
                ))}
              </Table>
            </Section>
          </>
        )}
      </Response>
    </Page>
  )
}

function LastSeal({ of: seal, automatic }: { of?: Schemas['Seal']; automatic?: boolean }) {
  const may = useRights()
  const command = (
    <Command
      allowed={may('operate')}
      label="Seal now"
      run={async () => {
        const { seal } = await call('post', '/v1/log/seal', {})
        return seal ? `The log is sealed up to position ${count(seal.to)}.` : 'There was nothing new to seal.'
      }}
    >
      <p>A new seal covers all events up to now. It does not stop any publish.</p>
    </Command>
  )
  return (
    <Section title="Latest seal" actions={command}>
      {seal ? (
        <>
          <Facts of={{ Created: <Ago at={seal.at} />, 'Covers the log up to': count(seal.to) }} />
          <p>
            To prove later that nobody has rewritten the chain, keep a signed checkpoint (<code>leat log checkpoint</code>) in
            another system. This digest serves too, but only until retention drops its seal:
            <br />
            <code>{seal.digest}</code> <Copy text={seal.digest} />
          </p>
        </>
      ) : (
        <Empty>
          The log has no seal yet. Seal it now, or{' '}
          {automatic ? 'wait until the broker seals it by itself' : 'start the broker with --seal 1m'}.
        </Empty>
      )}
    </Section>
  )
}

interface Check {
  /** The digest that this check looked for. The field may have another one by now. */
  expect: string
  events: number
  seals: number
  to: number
  met: boolean
  faults: Schemas['ChainFault'][]
  missing: NonNullable<Schemas['ChainPage']['missing']>
  state: 'running' | 'ended' | 'stopped'
}

/** dropped says that retention has removed the oldest events, and their seals. */
function Verify({ dropped }: { dropped: boolean }) {
  const [check, setCheck] = useState<Check>()
  const [error, setError] = useState<Refusal>()
  const [expect, setExpect] = useState('')

  async function run(event: Event) {
    event.preventDefault()
    setError(undefined)
    const sum: Check = { expect, events: 0, seals: 0, to: 0, met: false, faults: [], missing: [], state: 'running' }
    setCheck({ ...sum })
    try {
      for (let cursor: string | undefined = ''; cursor !== undefined;) {
        const page: Schemas['ChainPage'] = await call('post', '/v1/log/verify', {
          query: { cursor: cursor || undefined, expect: expect || undefined },
        })
        sum.events += page.events
        sum.seals += page.seals
        sum.to = Math.max(sum.to, page.to)
        sum.met ||= page.met
        sum.faults.push(...page.faults)
        sum.missing.push(...(page.missing ?? []))
        cursor = page.nextCursor
        setCheck({ ...sum })
      }
      setCheck({ ...sum, state: 'ended' })
    } catch (fault) {
      setCheck({ ...sum, state: 'stopped' })
      setError(fault as Refusal)
    }
  }

  return (
    <Section title="Verify the chain">
      <form class="row" onSubmit={run}>
        <Field name="Digest that you wrote down (optional)">
          <input
            value={expect}
            onInput={(e) => setExpect(e.currentTarget.value.trim())}
            size={64}
            pattern="[0-9a-f]{64}"
            title="64 hexadecimal digits"
          />
        </Field>
        <button type="submit" class="main" disabled={check?.state === 'running'}>
          Verify
        </button>
      </form>
      {check && <Result of={check} dropped={dropped} />}
      <Omitted of={check} />
      {error && <Refused error={error} />}
    </Section>
  )
}

function Result({ of: check, dropped }: { of: Check; dropped: boolean }) {
  const { expect } = check
  const read = `${many(check.events, 'event')} under ${many(check.seals, 'seal')}`
  if (check.state !== 'ended') {
    return <p role="status">{check.state === 'running' ? `Reading: ${read} …` : `Stopped after ${read}.`}</p>
  }
  if (check.faults.length > 0) {
    return (
      <>
        <Note kind="bad">Somebody has changed the log.</Note>
        <Table label="Faults" head={['#From', '#To', 'What', '#Sealed', '#Found']} empty="">
          {check.faults.map((f) => (
            <tr key={`${f.from} ${f.kind}`}>
              <td class="number">{count(f.from)}</td>
              <td class="number">{count(f.to)}</td>
              <td>{f.detail}</td>
              <td class="number">{count(f.sealed)}</td>
              <td class="number">{count(f.found)}</td>
            </tr>
          ))}
        </Table>
      </>
    )
  }
  if (expect && !check.met && dropped) {
    return (
      <Note kind="warn">
        No seal in the log has this digest, but retention may have dropped the one that had it. Look for it among the log.sealed
        events of an archive, and keep checkpoints, which outlast retention.
      </Note>
    )
  }
  if (expect && !check.met) {
    return <Note kind="bad">No seal has this digest. Either it is of another database, or somebody has rewritten the chain.</Note>
  }
  if (check.seals === 0) {
    return <Note kind="warn">The log has no seal, so there is nothing to compare with.</Note>
  }
  return (
    <Note kind="good">
      Nobody has changed the log up to position {count(check.to)}: {read}
      {expect && ', one of them with your digest'}.{dropped && ' This does not cover the events that retention has dropped.'}
    </Note>
  )
}
