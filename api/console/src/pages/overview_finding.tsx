import { Link } from 'wouter-preact'
import { address, type Schemas } from '../api'
import { channelPath, pointPath } from '../ui/value'

const capitalized = (text: string) => text.replace(/^./, (first) => first.toUpperCase())

/** What the broker has found, its fix, and the page of its subject. A fix may have a remark after its command. */
export function FindingText({ of: { detail, fix = '', labels = {} } }: { of: Schemas['Finding'] }) {
  const [command, remark] = fix.split(/(?:^| )-- (.*)/s)
  const { schedule, queue, stream, point } = labels
  const [subject, path] = schedule
    ? ['schedule', address('/schedules', { query: { search: schedule } })]
    : stream
      ? ['point', pointPath(stream, point)]
      : ['queue', queue && channelPath(queue)]
  return (
    <>
      {capitalized(detail)} {command && <code>{command}</code>} {remark && <div class="quiet">{capitalized(remark)}</div>}
      {path && <Link href={path}>Review the {subject}</Link>}
    </>
  )
}
