import { memo } from 'preact/compat'
import { useEffect, useLayoutEffect, useReducer, useRef, useState } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'
import { address, knownLog, type Schemas } from '../api'
import { useBusy } from '../busy'
import { contains, count, many, moment } from '../format'
import { parse, write } from '../json'
import { queries } from '../live'
import { Filter, Filters } from '../ui/filters'
import { Listing } from '../ui/listing'
import { Note, Section } from '../ui/page'
import { Beginning, Content, HeaderLine, textOf } from '../ui/payload'
import { Place, Trimmed } from '../ui/place'
import { Facts, Table } from '../ui/table'
import { KeyName, MessageLink } from '../ui/value'

type Message = Schemas['StreamMessage']
type Channel = Schemas['Channel']
type Frame =
  | Schemas['SubscribedFrame']
  | Schemas['MessagesFrame']
  | Schemas['HeartbeatFrame']
  | Schemas['ErrorFrame']
  | { type: 'closed'; code: number }

/** A message, or a sentence about messages that are missing between two others. */
type Line = { n: number } & ({ message: Message } | { gap: string })

const page = 50 // old messages loaded at a time
const kept = 300 // maximum lines kept while following the end of the stream

/**
 * Reads a stream over a WebSocket with flow control: the broker sends only a limited window beyond what the page
 * has taken. So pausing loses nothing and costs nothing.
 */
class Tail {
  lines: Line[] = []
  epoch = 0
  next = 0 // offset of the first message that the page has not taken
  end = 0
  began = 0 // offset at which the list has begun
  dropped = 0 // messages that have made room for newer ones
  follows: boolean // the view auto-scrolls with new messages
  atEnd = true // the user has scrolled to the last line
  waits = false // the user has paused the feed
  fault = ''
  over = false // failed permanently, so do not reconnect

  private socket?: WebSocket
  private frames: (Frame | Message)[] = [] // received but not yet processed
  private window = 0 // flow-control window, in messages
  private count = 0
  private fresh = 0 // messages received since the last render
  private spent = 0 // milliseconds spent on frames since the last render
  private unacked = 0
  private pause = 500 // reconnect backoff in milliseconds
  private drawing?: ReturnType<typeof setTimeout>
  private trying?: ReturnType<typeof setTimeout>

  constructor(
    private channel: Channel,
    private filter: { from: string; key: string; text: string },
    private draw: () => void,
  ) {
    this.follows = filter.from === ''
  }

  /**
   * Connects and resumes at the current offset. The first connection starts at the newest messages or the chosen
   * start.
   */
  connect() {
    this.close()
    this.over = false
    const { first = 0, end = 0, messages = 0, bytes = 0 } = this.channel.stream ?? {}
    this.window = Math.ceil(Math.min(1000, (16e6 * (messages + 1)) / (bytes + 1))) // limit the window to about 16 MB
    const place =
      this.epoch > 0 ? { from: this.next, epoch: this.epoch } : { from: this.filter.from || Math.max(first, end - page) }
    const url = address('/v1/streams/{name}/subscribe', {
      path: { name: this.channel.name },
      query: { ...place, key: this.filter.key || undefined, window: this.window, log: knownLog },
    })
    const socket = new WebSocket(location.origin.replace('http', 'ws') + url)
    const get = (frame: Frame) => {
      if (socket === this.socket) {
        this.frames.push(...(frame.type === 'messages' ? frame.messages : []), frame)
        this.work()
      }
    }
    socket.onmessage = ({ data }) => get(parse(data) as Frame)
    socket.onclose = ({ code }) => get({ type: 'closed', code })
    this.socket = socket
  }

  close() {
    clearTimeout(this.trying)
    this.frames = []
    this.socket?.close()
    this.socket = undefined
  }

  /** Tells that the lines were drawn, and whether the reader sees the last one. */
  seen(atEnd: boolean) {
    this.fresh = 0
    this.spent = 0
    this.look(atEnd, this.follows || (atEnd && this.epoch > 0 && this.next >= this.end))
  }

  /** Records that the user has scrolled. Scrolling up pauses new messages. */
  scrolled(atEnd: boolean) {
    this.look(atEnd, this.follows && atEnd)
  }

  private look(atEnd: boolean, follows: boolean) {
    if (atEnd !== this.atEnd || follows !== this.follows) {
      this.changed()
    }
    this.atEnd = atEnd
    this.follows = follows
    this.work()
  }

  /** Resumes after a pause. A small backlog is shown at once, a large one page by page. */
  resume() {
    this.follows = this.end - this.next <= kept
    this.changed()
  }

  /** Skips ahead to the newest messages, and shows the gap. */
  skip() {
    const next = Math.max(this.next, this.end - page)
    if (next > this.next) {
      this.add({ gap: `You skipped ${many(next - this.next, 'message')}, from offset ${this.next} on.` })
    }
    this.next = next
    this.follows = true
    this.atEnd = true
    this.connect()
  }

  /** Learns the end of the stream from the channel, since the broker sends nothing during a pause. */
  know(channel: Channel) {
    this.channel = channel
    if (channel.epoch === this.epoch) {
      this.end = Math.max(this.end, channel.stream?.end ?? 0)
    }
  }

  /** Takes frames until the reader has enough, or the browser needs time to draw. */
  private work() {
    while (this.frames.length > 0 && !this.waits && this.atEnd && this.spent < 100 && (this.follows || this.fresh < page)) {
      const began = performance.now()
      this.take(this.frames.shift() as Frame | Message)
      this.spent += performance.now() - began
      this.changed()
    }
  }

  private changed() {
    this.drawing ??= setTimeout(() => {
      this.drawing = undefined
      if (this.follows) {
        this.dropped += this.lines.slice(0, -kept).filter((line) => 'message' in line).length
        this.lines = this.lines.slice(-kept)
      }
      this.draw()
    }, 200)
  }

  private take(frame: Frame | Message) {
    if ('offset' in frame && 'messageId' in frame) {
      if (this.matches(frame)) {
        this.add({ message: frame })
        this.fresh++
      }
      this.passed(frame.offset + 1)
      if (++this.unacked >= this.window / 2) {
        this.unacked = 0
        this.socket?.send(JSON.stringify({ type: 'ack', offset: frame.offset }))
      }
      return
    }
    switch (frame.type) {
      case 'subscribed':
        this.began = this.epoch === 0 ? frame.next : this.began
        this.epoch = frame.epoch
        this.next = frame.next
        this.end = frame.end
        this.fault = ''
        this.pause = 500
        this.unacked = 0
        break
      case 'messages':
        this.passed(frame.next)
        break
      case 'heartbeat':
        this.passed(frame.next ?? 0)
        this.end = Math.max(this.end, frame.end ?? 0)
        break
      case 'error':
        this.fault = frame.problem.detail
        if (frame.problem.resume) {
          // The stream resumes at another offset, because it was trimmed, restored or recreated.
          this.add({ gap: `${frame.problem.detail} The list goes on with offset ${frame.problem.resume.offset}.` })
          this.began = frame.problem.resume.epoch === this.epoch ? this.began : frame.problem.resume.offset
          this.epoch = frame.problem.resume.epoch
          this.next = frame.problem.resume.offset
          this.end = this.next
          this.fault = ''
          this.socket = undefined
          this.retry()
        }
        break
      case 'closed':
        this.over = frame.code >= 4500
        if (this.over) {
          queries.invalidateQueries() // refetch the page's data, to detect whether the login session has ended
        } else {
          this.fault ||= 'The broker is not responding.'
          this.retry()
        }
    }
  }

  private retry() {
    this.trying = setTimeout(() => this.connect(), this.pause * (0.5 + Math.random()))
    this.pause = Math.min(2 * this.pause, 30_000)
  }

  private passed(next: number) {
    this.next = Math.max(this.next, next)
    this.end = Math.max(this.end, next)
  }

  private matches(message: Message): boolean {
    const { text } = this.filter
    const has = (value = '') => contains(value, text)
    return (
      text === '' ||
      !!(has(message.routingKey) || has(textOf(message)) || has(unescaped(textOf(message))) || has(write(message.headers ?? {})))
    )
  }

  private add(line: { message: Message } | { gap: string }) {
    this.lines.push({ n: this.count++, ...line })
  }
}

/** The messages of a stream, from any place on, and the new ones as they come. */
export default function StreamLive({ channel }: { channel: Channel }) {
  const [query, setQuery] = useSearchParams()
  const filter = { from: query.get('from') ?? '', key: query.get('key') ?? '', text: query.get('text') ?? '' }
  const [from, setFrom] = useState(filter.from || 'latest')
  useLayoutEffect(() => setFrom(filter.from || 'latest'), [query.toString()]) // Back changes the address, and the form follows
  const [times, setTimes] = useState(0) // incremented to begin at the same place again
  function beginAt(offset: number) {
    setFrom(String(offset))
    setTimes(times + 1)
    setQuery({ ...Object.fromEntries(query), from: String(offset) })
  }
  return (
    <>
      <Filters label="Show">
        <Place name="Begin at" value={from} onChange={setFrom} />
        <input type="hidden" name="from" value={from === 'latest' ? '' : from} />
        <Filter name="key" label="Routing key" placeholder="fx.* or orders.#" />
        <Filter name="text" label="Text" placeholder="anywhere in it" />
      </Filters>
      <Trimmed stream={channel.stream} from={filter.from} />
      <Lines key={[times, ...Object.values(filter)].join('\n')} channel={channel} filter={filter} beginAt={beginAt} />
    </>
  )
}

interface LinesProps {
  channel: Channel
  filter: { from: string; key: string; text: string }
  beginAt: (offset: number) => void
}

function Lines({ channel, filter, beginAt }: LinesProps) {
  const [, draw] = useReducer((n: number, _: undefined) => n + 1, 0)
  const [tail] = useState(() => new Tail(channel, filter, () => draw(undefined)))
  const [paused, setPaused] = useState(false)
  const [open, setOpen] = useState<number>()
  const box = useRef<HTMLDivElement>(null)
  tail.know(channel)
  tail.waits = paused || open !== undefined
  useBusy(tail.epoch === 0 && !tail.fault && !tail.over && !tail.waits)

  // Stop reading while the tab is hidden.
  useEffect(() => {
    const turn = () => (document.hidden ? tail.close() : tail.connect())
    turn()
    document.addEventListener('visibilitychange', turn)
    return () => {
      document.removeEventListener('visibilitychange', turn)
      tail.close()
    }
  }, [tail])

  // Reconnect an ended feed when the stream's epoch changes, because a deleted stream may have been recreated.
  useEffect(() => {
    if (tail.over) {
      tail.connect()
    }
  }, [tail, channel.epoch])

  const atEnd = () => !box.current || box.current.scrollHeight - box.current.scrollTop - box.current.clientHeight < 40
  const toEnd = () => box.current?.scrollTo(0, box.current.scrollHeight)
  useLayoutEffect(() => {
    if (tail.follows && !tail.waits) {
      toEnd()
    }
    tail.seen(atEnd())
  })

  const more = tail.end - tail.next
  const state = tail.fault
    ? 'away'
    : paused
      ? 'paused'
      : open !== undefined
        ? 'paused while a message is open'
        : tail.follows
          ? 'live'
          : tail.atEnd
            ? 'reading'
            : 'scroll down to read on'
  return (
    <Section
      title="Messages"
      actions={
        <>
          {more > 0 && <span>{many(more, 'more message')}</span>}
          <span role="status" class={`state ${state === 'live' ? 'done' : 'delayed'}`}>
            {state}
          </span>
          {more > 0 && (
            <button
              type="button"
              onClick={() => {
                setPaused(false)
                setOpen(undefined)
                tail.skip()
              }}
            >
              Go to the end
            </button>
          )}
          <button
            type="button"
            aria-pressed={paused}
            onClick={() => {
              setPaused(!paused)
              if (paused) {
                toEnd()
                tail.resume()
              }
            }}
          >
            {paused ? 'Resume' : 'Pause'}
          </button>
        </>
      }
    >
      {tail.fault && (
        <Note kind="warn">
          {tail.fault} {tail.over ? '' : `It goes on with offset ${tail.next} as soon as it can.`}
        </Note>
      )}
      {tail.dropped > 0 ? (
        <Note>
          {many(tail.dropped, 'earlier message is', 'earlier messages are')} left out, because the list keeps only the newest{' '}
          {kept}.{' '}
          <button type="button" onClick={() => beginAt(tail.began)}>
            Read from offset {count(tail.began)}
          </button>
        </Note>
      ) : (
        !filter.from &&
        tail.began > (channel.stream?.first ?? 0) && (
          <p class="quiet">Messages before offset {count(tail.began)} are left out. To see them, begin earlier.</p>
        )
      )}
      <Listing of={tail.epoch > 0 && !tail.fault && !tail.over ? { complete: more === 0 } : undefined}>
        <Table
          scroll={{ ref: box, onScroll: () => tail.scrolled(atEnd()) }}
          label={`Messages of ${channel.name}`}
          head={['#Offset', 'Routing key', 'Payload', '#Published']}
          empty={
            filter.key || filter.text
              ? 'No message matches so far. To search older messages, begin earlier.'
              : 'New messages appear here. Publish one under Try it.'
          }
        >
          {tail.lines.map((line) => (
            <Row key={line.n} line={line} open={open === line.n} setOpen={setOpen} />
          ))}
        </Table>
      </Listing>
    </Section>
  )
}

interface RowProps {
  line: Line
  open: boolean
  setOpen: (n?: number) => void
}

const Row = memo(({ line, open, setOpen }: RowProps) => {
  if ('gap' in line) {
    return (
      <tr>
        <td colSpan={4} class="whole">
          <Note kind="warn">{line.gap}</Note>
        </td>
      </tr>
    )
  }
  const { message } = line
  return (
    <>
      <tr>
        <td class="number">{message.offset}</td>
        <td class="double">
          <KeyName of={message.routingKey} />
        </td>
        <td class="rest whole">
          <button type="button" class="fold" aria-expanded={open} onClick={() => setOpen(open ? undefined : line.n)}>
            <Beginning of={message} />
          </button>
          <HeaderLine of={message} />
        </td>
        <td class="number whole">{moment(message.publishedAt)}</td>
      </tr>
      {open && (
        <tr>
          <td colSpan={4} class="whole">
            <section aria-label={`Message ${message.messageId}`} ref={(e) => e?.scrollIntoView({ block: 'nearest' })}>
              <Facts of={{ Message: <MessageLink id={message.messageId} />, 'Content type': message.contentType }} />
              <Content of={message} />
            </section>
          </td>
        </tr>
      )}
    </>
  )
})

/** JSON may write the letter ü as \u00fc. */
const unescaped = (text?: string) =>
  text?.replace(/\\u([\da-f]{4})/gi, (_, code) => String.fromCharCode(Number.parseInt(code, 16)))
