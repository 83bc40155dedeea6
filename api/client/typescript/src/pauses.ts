/** Returns exponential backoff delays with jitter, so that clients do not all reconnect together. */
export function pauses(): () => number {
  let longest = 25
  return () => {
    longest = Math.min(2 * longest, 10_000)
    return longest * (0.5 + Math.random() / 2)
  }
}

/** Settles as the promise does, but rejects with the reason of the signal if that aborts first. */
export function abortable<T>(promise: Promise<T>, signal?: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal?.reason)
    signal?.addEventListener('abort', abort)
    promise.then(resolve, reject).finally(() => signal?.removeEventListener('abort', abort))
    if (signal?.aborted) {
      abort()
    }
  })
}

/** Waits for some milliseconds, or until the signal ends the wait. */
export function sleep(time: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(end, time)
    function end() {
      clearTimeout(timer)
      signal?.removeEventListener('abort', end)
      resolve()
    }
    signal?.addEventListener('abort', end)
    if (signal?.aborted) {
      end()
    }
  })
}
