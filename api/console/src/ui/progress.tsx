import { count } from '../format'

/** How far a command has come. Without a total, the bar only shows that it is running. */
export function Progress({ done, all }: { done: number; all?: number }) {
  return (
    <>
      <progress {...(all ? { value: done, max: all } : {})} aria-label="Progress" /> {count(done)} {!!all && `of ${count(all)}`}
    </>
  )
}

/** Passes the count of a preview on to its command, which reads it with totalOf. */
export function Total({ of }: { of: number }) {
  return <input type="hidden" name="total" value={of} />
}

export const totalOf = (shown: FormData): number => Number(shown.get('total'))
