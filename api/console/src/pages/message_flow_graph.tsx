import { useEffect, useMemo, useRef } from 'preact/hooks'
import { Link } from 'wouter-preact'
import { Arrowhead, arrange, height } from '../ui/graph'
import { State } from '../ui/value'
import type { Step } from './message_flow_steps'

const width = 156

/** Draws the messages of a flow, with an arrow from each cause, and from the message that a copy was made of. */
export default function FlowGraph({ of: steps, here }: { of: Step[]; here: number }) {
  const shown = new Set(steps.map((s) => s.message.messageId))
  const edges = steps
    .flatMap(({ message: { messageId: to, parentMessageId = 0, causedBy = [], via } }) => [
      { from: parentMessageId, to, caused: false, text: via === 'correction' ? 'was corrected by' : 'was copied to' },
      ...causedBy.map((from) => ({ from, to, caused: true, text: 'caused' })),
    ])
    .filter((e) => shown.has(e.from))
  const shape = JSON.stringify([[...shown].map(String), edges.map((e) => [String(e.from), String(e.to)])])
  const places = useMemo(() => arrange(JSON.parse(shape), 40, width), [shape])
  const at = (id: number) => places.at(String(id))
  const box = useRef<HTMLElement>(null)
  useEffect(() => {
    const { x, y } = shown.has(here) ? at(here) : { x: 0, y: 0 }
    box.current?.scrollTo(x - box.current.clientWidth / 2, y - box.current.clientHeight / 2)
  }, [places])
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard can scroll only what has the focus
    <section ref={box} class="graph flow" aria-label="Messages and their causes" tabIndex={0}>
      <svg width={places.width} height={places.height}>
        <title>Messages and their causes</title>
        <Arrowhead />
        {edges.map(({ from, to, caused, text }) => (
          <g key={`${from} ${to} ${text}`} class={caused ? 'observed' : undefined}>
            <title>{`${from} ${text} ${to}`}</title>
            <path {...places.arrow(String(from), String(to))} />
          </g>
        ))}
        {steps.map(({ message, message: { messageId: id, channel, state, cancelled }, mark }) => (
          <foreignObject key={id} x={at(id).x - width / 2} y={at(id).y - height / 2} width={width} height={height}>
            <Link
              href={`/messages/${id}`}
              class={`node ${mark ?? ''}`}
              title={`Message ${id} in ${channel}`}
              aria-current={id === here ? 'page' : undefined}
            >
              <span class="name">{channel}</span>
              <small>
                {state && <State of={state} cancelled={cancelled} moved={message} />}
                {mark === 'slow' && ', slowest'}
              </small>
            </Link>
          </foreignObject>
        ))}
      </svg>
    </section>
  )
}
