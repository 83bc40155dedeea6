package api

import (
	"context"
	"errors"
	"fmt"
	"time"
	"unicode"
	"unicode/utf8"

	"leat/eventstore/domain"
)

// ProblemOf returns the problem that tells a client of an error. It also returns how long the
// client should wait before it repeats the request; 0 if that is not known.
func ProblemOf(err error) (*Problem, time.Duration) {
	if errors.Is(err, context.Canceled) {
		// Either the client has gone, and will not read this, or the broker stops.
		p := NewProblem(domain.ShuttingDown, "The broker could not finish the request; try again.")
		p.Uncertain = true
		return p, 0
	}
	e, ok := errors.AsType[*domain.Error](domain.FromDriver(err))
	if !ok {
		return NewProblem(domain.Internal, "The broker failed; its log tells why."), 0
	}
	p := NewProblem(e.Code, errorSentence(e))
	p.Subcode = e.Subcode
	p.Uncertain = e.Uncertain
	p.FirstPosition = e.First
	p.Current = e.Current
	if e.Resume != nil {
		p.Resume = &StreamPosition{Epoch: e.Resume.Epoch, Offset: e.Resume.Offset}
	}
	switch {
	case len(e.Errors) > 0:
		for i := range e.Errors {
			p.Errors = append(p.Errors, ProblemItemOf(&e.Errors[i]))
		}
	case e.Index >= 0 || e.Line > 0 || e.Field != "":
		p.Errors = []ProblemItem{ProblemItemOf(e)}
	}
	return p, e.RetryAfter
}

// ProblemItemOf describes one bad field or item.
func ProblemItemOf(e *domain.Error) ProblemItem {
	item := ProblemItem{Line: e.Line, Field: e.Field, Code: e.Code, Detail: e.Message}
	if e.Index >= 0 {
		item.Index = &e.Index
	}
	return item
}

// errorSentence returns the message of an error as a whole sentence. Most messages about a field
// begin with a small letter, and need the name of the field as their subject.
func errorSentence(e *domain.Error) string {
	text := e.Message
	if first, _ := utf8.DecodeRuneInString(text); e.Field != "" && unicode.IsLower(first) {
		text = e.Field + " " + text
	}
	switch {
	case e.Line > 0:
		text = fmt.Sprintf("Line %d: %s", e.Line, text)
	case e.Index >= 0:
		text = fmt.Sprintf("Item %d: %s", e.Index, text)
	}
	if more := len(e.Errors) - 1; more > 0 {
		text = fmt.Sprintf("%s (and %d more)", text, more)
	}
	return text
}
