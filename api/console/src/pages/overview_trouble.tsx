import { useState } from 'preact/hooks'
import { Link } from 'wouter-preact'
import type { Schemas } from '../api'
import { count } from '../format'
import { Section } from '../ui/page'
import { Table } from '../ui/table'
import { ChannelLink, Figure } from '../ui/value'
import { MarkExpected } from './overview_expect'
import { errorQueuesOf, type Problem, pauseOf, toSettings } from './overview_problems'

interface Props {
  of: Schemas['Overview']
  problems: Problem[]
}

/** One row for each channel that an alert names or that has dead letters, with its figures and the next step. */
export function Trouble({ of, problems }: Props) {
  const [all, setAll] = useState(false)
  if (problems.length === 0) {
    return null
  }
  const rows = all ? problems : problems.slice(0, 10)
  return (
    <Section
      title="Needs attention"
      actions={problems.length > 10 && <ShowAll label={`Show all ${count(problems.length)}`} all={all} onChange={setAll} />}
    >
      <Table
        label="Channels in trouble: alerts before notices, and the newest first"
        head={['Channel', 'Problem', '#Waiting', '#Dead letters', 'Next step']}
        empty=""
      >
        {rows.map((problem) => (
          <tr key={problem.channel}>
            <Cells of={of} problem={problem} colour={problem.notice ? 'flight' : 'dead'} />
            <td class="whole">
              <div class="row steps">
                <Link class="button" href={problem.path}>
                  {problem.action}
                </Link>
                {problem.alert && <MarkExpected problem={problem} managed={of.managed?.includes(problem.channel) ?? false} />}
              </div>
            </td>
          </tr>
        ))}
      </Table>
    </Section>
  )
}

/** The channels whose findings are all expected. One pattern may cover thousands, so the overview fetches them only on request. */
export function Expected({ of, problems, all, onAll }: Props & { all: boolean; onAll: (all: boolean) => void }) {
  if (problems.length === 0) {
    return null
  }
  const rows = all ? problems : problems.slice(0, 5)
  return (
    <Section title="Expected" actions={problems.length > 5 && <ShowAll label="Show all" all={all} onChange={onAll} />}>
      <Table label="Channels in an expected state" head={['Channel', 'State', '#Waiting', '#Dead letters', '']} empty="">
        {rows.map((problem) => (
          <tr key={problem.channel} class="expected">
            <Cells of={of} problem={problem} colour="gone" />
            <td class="whole number">
              {problem.alert ? (
                <Link href={problem.laggingPoint ? problem.path : toSettings(problem.channel)}>Settings</Link>
              ) : (
                <Link href={problem.path}>{problem.action}</Link>
              )}
            </td>
          </tr>
        ))}
      </Table>
    </Section>
  )
}

function ShowAll({ label, all, onChange }: { label: string; all: boolean; onChange: (all: boolean) => void }) {
  return (
    <button type="button" onClick={() => onChange(!all)}>
      {all ? 'Show fewer' : label}
    </button>
  )
}

function Cells({
  of,
  problem: { channel, text, detail, laggingPoint },
  colour,
}: {
  of: Schemas['Overview']
  problem: Problem
  colour: string
}) {
  const named = ({ queue }: { queue: string }) => queue === channel
  const queue = of.alertBacklogs?.find(named) ?? of.deadLetterBacklogs?.find(named)
  const errorQueue = errorQueuesOf(of).find(named)
  const lags = of.alertLags?.filter((lag) => lag.stream === channel) ?? [] // the most lagging first
  const point = lags.find((lag) => lag.point === laggingPoint) ?? lags[0]
  const pause = pauseOf(of, channel, laggingPoint)
  return (
    <>
      <td class="lead">
        <ChannelLink name={channel} />
      </td>
      <td class="whole problems">
        <div class={`state ${colour}`} title={detail}>
          {text}
        </div>
        {pause && <div class="quiet">Paused: {pause}</div>}
      </td>
      <td class="number">
        <Figure of={queue ? queue.ready + queue.delayed : (errorQueue?.messages ?? point?.lag ?? 0)} />
      </td>
      <td class="number">
        <Figure of={queue?.dead ?? 0} />
      </td>
    </>
  )
}
