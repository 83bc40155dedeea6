// The fields of a dialog. They begin with the state that the dialog has loaded, so it is known which the user has changed.

import { useState } from 'preact/hooks'

/** The names of the fields whose values have a type. */
type Named<F, T> = { [K in keyof F]-?: F[K] extends T ? K : never }[keyof F]

export interface Form<F, S = undefined> {
  /** What the dialog has loaded when it opened. */
  current: S
  values: F
  /** The values that differ from those with which the form began. */
  changes: Partial<F>
  set: (values: Partial<F>) => void
  /** Returns the attributes that bind an input, a textarea or a select to a field. */
  field: (name: Named<F, string>) => { value: string; onInput: (event: { currentTarget: { value: string } }) => void }
  /** Returns the attributes that bind a checkbox to a field. */
  box: (name: Named<F, boolean>) => { checked: boolean; onChange: (event: { currentTarget: { checked: boolean } }) => void }
}

/** Returns a form, which is undefined until begin has been called. */
export function useForm<F extends object, S>(): [Form<F, S> | undefined, begin: (current: S, first: F) => void] {
  const [state, setState] = useState<{ current: S; first: F; values: F }>()
  const begin = (current: S, first: F) => setState({ current, first, values: first })
  if (!state) {
    return [undefined, begin]
  }
  const { current, first, values } = state
  const set = (some: object) => setState((now) => now && { ...now, values: { ...now.values, ...some } })
  const form: Form<F, S> = {
    current,
    values,
    changes: Object.fromEntries(Object.entries(values).filter(([name, value]) => value !== first[name as keyof F])) as Partial<F>,
    set,
    field: (name) => ({ value: values[name] as string, onInput: (e) => set({ [name]: e.currentTarget.value }) }),
    box: (name) => ({ checked: values[name] as boolean, onChange: (e) => set({ [name]: e.currentTarget.checked }) }),
  }
  return [form, begin]
}
