// Gives the event loop a turn between handlers.
//
// Buffered messages reach their handlers through promises alone. If the handlers do not wait for I/O, no timer extends a lease,
// no socket is read and no signal is noticed until the buffer is empty. All consumers and subscriptions share the event loop, so
// they share this state.

const slice = 10 // ms after a turn in which handlers begin without another one
const tooLong = 100 // ms between two turns
const maxAllowed = 1024

/** When the last turn ended. */
let last = Number.NEGATIVE_INFINITY
/**
 * How many handlers may begin between two turns: twice as many each time, or 1 if the last ones took too long. The clock alone
 * would not do: concurrent handlers can all begin before the first one blocks, and the fake timers of a test stop the clock.
 */
let allowed = 1
let begun = 0
const waiting: (() => void)[] = []

/** Returns a promise if the next handler has to wait for a turn of the event loop. After quick handlers, it need not. */
export function turn(): Promise<void> | undefined {
  if (waiting.length === 0 && begun < allowed && performance.now() - last < slice) {
    begun++
    return
  }
  return new Promise((resolve) => {
    if (waiting.push(resolve) === 1) {
      void admit()
    }
  })
}

/** Lets the waiting callers go on in their order, so that a busy consumer cannot starve another one. */
async function admit(): Promise<void> {
  while (waiting.length > 0) {
    // Node.js may run one task before the sockets and signals that are ready with it. Between two tasks, it has run everything.
    await task()
    await task()
    const now = performance.now()
    allowed = now - last < tooLong ? Math.min(2 * allowed, maxAllowed) : 1
    last = now
    begun = Math.min(allowed, waiting.length)
    for (const resolve of waiting.splice(0, begun)) {
      resolve()
    }
  }
}

/**
 * Resolves in a new task. Unlike a timer, a message is neither faked in tests nor throttled in a background tab. The channel is
 * new each time, because Node.js delivers up to 1,000 messages of one port in a row.
 */
function task(): Promise<unknown> {
  return new Promise((resolve) => {
    if (typeof MessageChannel === 'undefined') {
      setTimeout(resolve) // jsdom has no MessageChannel
      return
    }
    const { port1, port2 } = new MessageChannel()
    port1.onmessage = () => resolve(port1.close())
    port2.postMessage(0)
  })
}
