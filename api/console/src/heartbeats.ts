// The broker sends a slow response inside another one, as frames with heartbeats among them, so that no proxy takes it for idle.
// docs/reference/http.md specifies the format, under "Long requests".

export interface Heartbeat {
  type: 'heartbeat'
  step?: string
  done?: number
  total?: number
}

interface Head {
  type: 'response'
  status: number
  headers: Record<string, string[]>
}

type Frame = Heartbeat | Head | { type: 'data'; bytes: number } | { type: 'end' }

/** The last heartbeat of each slow request, in the order in which they became slow. */
const slowRequests = new Map<object, Heartbeat>()
const watchers = new Set<(oldest: Heartbeat | undefined) => void>()

/** Reports the heartbeats of the oldest slow request, and undefined once there is none, until the result is called. */
export function watchSlowRequests(watcher: (oldest: Heartbeat | undefined) => void): () => void {
  watchers.add(watcher)
  return () => watchers.delete(watcher)
}

function tellWatchers() {
  for (const watcher of watchers) {
    watcher(slowRequests.values().next().value)
  }
}

/** A response has begun, but has not come to its end. */
export class CutOff extends Error {
  constructor() {
    super('The response was cut off. The broker may have stopped, or a proxy may limit the time of a whole response.')
  }
}

/** Rethrows the error of reading a body. A network failure is a TypeError, into which text() and blob() also turn a CutOff. */
export function asCutOff(error: unknown): never {
  throw error instanceof TypeError ? new CutOff() : error
}

/** Does the same as fetch, but lets the broker send heartbeats. A slow or streamed response that was cut fails with a CutOff. */
export async function fetchPatiently(
  address: string,
  request: RequestInit & { headers: Record<string, string> },
): Promise<Response> {
  const outer = await fetch(address, { ...request, headers: { ...request.headers, 'Accept-Heartbeats': 'true' } })
  if (outer.headers.get('Content-Type') !== 'application/vnd.leat.frames' || !outer.body) {
    return outer
  }
  const parts = partsOf(new Bytes(outer.body.getReader()))
  const { status, headers } = (await parts.next()).value as Head
  const head = { status, headers: Object.entries(headers).map(([name, values]): [string, string] => [name, values.join(', ')]) }
  if (status === 204) {
    await parts.next()
    return new Response(null, head)
  }
  const body: UnderlyingDefaultSource<Uint8Array> = {
    async pull(to) {
      const { done, value } = await parts.next()
      return done ? to.close() : to.enqueue(value as Uint8Array)
    },
    cancel: () => parts.return(undefined).then(() => {}),
  }
  // The stream does not read ahead, because an error would discard what it holds, such as the problem before a cut.
  return new Response(new ReadableStream(body, { highWaterMark: 0 }), head)
}

/** Yields the head of the real response, and then the pieces of its body. */
async function* partsOf(bytes: Bytes): AsyncGenerator<Head | Uint8Array> {
  try {
    for (;;) {
      const frame: Frame = JSON.parse(await bytes.line())
      switch (frame.type) {
        case 'heartbeat':
          slowRequests.set(bytes, frame)
          tellWatchers()
          break
        case 'response':
          yield frame
          break
        case 'data':
          yield* bytes.take(frame.bytes)
          break
        case 'end':
          return
      }
    }
  } finally {
    slowRequests.delete(bytes)
    tellWatchers()
  }
}

/** Reads a stream by lines or by lengths. The stream must not end before what is asked for. */
class Bytes {
  private unread: Uint8Array = new Uint8Array()

  constructor(private readonly from: ReadableStreamDefaultReader<Uint8Array>) {}

  async line(): Promise<string> {
    const decoder = new TextDecoder()
    for (let text = ''; ;) {
      await this.fill()
      const end = this.unread.indexOf(10) + 1
      text += decoder.decode(this.split(end || this.unread.length), { stream: true })
      if (end > 0) {
        return text
      }
    }
  }

  async *take(length: number): AsyncGenerator<Uint8Array> {
    for (let left = length; left > 0;) {
      await this.fill()
      const piece = this.split(left)
      left -= piece.length
      yield piece
    }
  }

  private split(most: number): Uint8Array {
    const piece = this.unread.subarray(0, most)
    this.unread = this.unread.subarray(piece.length)
    return piece
  }

  private async fill(): Promise<void> {
    while (this.unread.length === 0) {
      const { done, value } = await this.from.read().catch(asCutOff)
      if (done) {
        throw new CutOff()
      }
      this.unread = value
    }
  }
}
