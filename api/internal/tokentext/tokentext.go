// Package tokentext recognizes a token that was given in the wrong place, such as instead of its ID, and keeps it out of logs.
package tokentext

import (
	"context"
	"log/slog"
	"regexp"
)

// Both patterns also match a token that was cut short. In a URL, an underscore may be escaped.
var (
	ownToken = regexp.MustCompile(`leat(?:_|%5[fF])([0-9a-f]{12})(?:_|%5[fF])[0-9a-f]{8,}`)
	webToken = regexp.MustCompile(`eyJ[\w-]+\.eyJ[\w.-]+`)
)

// ID returns the ID of the token in text. Any other text is returned as it is.
func ID(text string) string {
	if found := ownToken.FindAllStringSubmatch(text, 2); len(found) == 1 {
		return found[0][1]
	}
	return text
}

// Redact hides JSON Web Tokens, and all but the ID of Leat's own tokens.
func Redact(text string) string {
	return webToken.ReplaceAllString(ownToken.ReplaceAllString(text, "leat_${1}_xxxxx"), "xxxxx")
}

// Logger returns a logger that redacts each message and attribute before it passes them on.
func Logger(to *slog.Logger) *slog.Logger { return slog.New(handler{to.Handler()}) }

type handler struct{ slog.Handler }

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	redacted := slog.NewRecord(r.Time, r.Level, Redact(r.Message), r.PC)
	for a := range r.Attrs {
		redacted.AddAttrs(redactAttrs(a)...)
	}
	return h.Handler.Handle(ctx, redacted)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(redactAttrs(attrs...))}
}

func (h handler) WithGroup(name string) slog.Handler { return handler{h.Handler.WithGroup(name)} }

// redactAttrs turns the values that hold a token into text. All others keep their types.
func redactAttrs(attrs ...slog.Attr) (redacted []slog.Attr) {
	for _, a := range attrs {
		text := a.Value.Resolve().String()
		if hidden := Redact(text); hidden != text {
			a.Value = slog.StringValue(hidden)
		}
		redacted = append(redacted, a)
	}
	return redacted
}
