import { useState } from 'preact/hooks'
import { useSearchParams } from 'wouter-preact'

/** A button that copies a text. */
export function Copy({ text, label = 'Copy' }: { text: string | (() => string); label?: string }) {
  const [said, setSaid] = useState('')
  async function copy() {
    try {
      await navigator.clipboard.writeText(typeof text === 'string' ? text : text())
      setSaid('Copied')
    } catch {
      setSaid('The browser does not allow it') // the clipboard needs HTTPS or localhost
    }
    setTimeout(() => setSaid(''), 2000)
  }
  return (
    <button type="button" class="copy" onClick={copy}>
      <span aria-live="polite">{said || label}</span>
    </button>
  )
}

/** Copyable snippets of one call in several languages. The choice is kept in the URL across pages. */
export function Snippets({ of }: { of: Record<string, string> }) {
  const [query, setQuery] = useSearchParams()
  const names = Object.keys(of)
  const chosen = names.find((name) => name === query.get('as')) ?? (names[0] as string)
  return (
    <figure class="snippets">
      <figcaption>
        {names.map((name) => (
          <button
            type="button"
            key={name}
            aria-pressed={name === chosen}
            onClick={() =>
              setQuery(
                (q) => {
                  q.set('as', name)
                  return q
                },
                { replace: true },
              )
            }
          >
            {name}
          </button>
        ))}
        <Copy text={of[chosen] as string} />
      </figcaption>
      <pre>{of[chosen]}</pre>
    </figure>
  )
}
