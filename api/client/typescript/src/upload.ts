// A limit on the time without progress, so that a large request on a slow link gets through.

const stallTimeout = 45_000 // in ms; exceeds the broker's 30 s wait for a locked stream
const pieceBytes = 32 << 10

/** What fetch needs to send a body. */
export interface Upload {
  body: string | Blob
  signal: AbortSignal
}

/** The client compiles without the types of Node.js. */
interface Runtime {
  process?: { versions?: { undici?: string } }
}

const hasUndici = Boolean((globalThis as unknown as Runtime).process?.versions?.undici)

/**
 * Calls send with a body, and with a signal that times out after 45 s in which fetch has taken no piece of that body.
 *
 * @param signal ends the request sooner.
 */
export async function unlessStalled<R>(text: string, send: (upload: Upload) => Promise<R>, signal?: AbortSignal): Promise<R> {
  signal?.throwIfAborted()
  // A browser reads a Blob without calling its methods, so there the limit is on the total time.
  const whole = text.length <= pieceBytes || !hasUndici
  if (whole && !signal) {
    return send({ body: text, signal: AbortSignal.timeout(stallTimeout) })
  }
  const stalled = new AbortController()
  const abort = () => stalled.abort(new DOMException('The request has made no progress for 45 s.', 'TimeoutError'))
  let timer: ReturnType<typeof setTimeout> | undefined = setTimeout(abort, stallTimeout)
  const progress = () => {
    if (timer) {
      clearTimeout(timer)
      timer = setTimeout(abort, stallTimeout)
    }
  }
  const giveUp = () => stalled.abort()
  signal?.addEventListener('abort', giveUp)
  try {
    return await send({ body: whole ? text : inPieces(text, progress), signal: stalled.signal })
  } finally {
    clearTimeout(timer)
    timer = undefined
    signal?.removeEventListener('abort', giveUp)
  }
}

/** Returns a body that reports each piece that fetch takes. Unlike a stream, a Blob has a length, and can be sent again. */
function inPieces(text: string, progress: () => void): Blob {
  const bytes = new TextEncoder().encode(text)
  const stream = () => {
    let sent = 0
    return new ReadableStream({
      pull(controller) {
        progress()
        controller.enqueue(bytes.slice(sent, sent + pieceBytes))
        sent += pieceBytes
        if (sent >= bytes.length) {
          controller.close()
        }
      },
    })
  }
  return Object.assign(new Blob([bytes]), { stream })
}
