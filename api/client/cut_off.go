package client

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"
)

// cutOffError reports that a connection has ended before its response was complete. Nothing tells a client whether the
// broker or a proxy has ended it. But a proxy's limit strikes after the same time in each attempt, so the error has that time.
type cutOffError struct {
	after time.Duration
	cause error
}

func (e *cutOffError) Error() string {
	how := ""
	if !errors.Is(e.cause, io.EOF) && !errors.Is(e.cause, io.ErrUnexpectedEOF) {
		how = fmt.Sprintf(" (%v)", e.cause)
	}
	return fmt.Sprintf("the response was cut off after %v%s: the broker may have stopped, or a proxy may limit the time of a whole response",
		e.after.Round(time.Second), how)
}

func (e *cutOffError) Unwrap() error { return e.cause }

// cutOffExplainer explains the errors of one request.
type cutOffExplainer struct {
	request *http.Request
	began   time.Time
}

// explain returns the error of a read as a *cutOffError, unless the response is complete, or the client itself has given up.
func (x cutOffExplainer) explain(err error) error {
	if err == nil || errors.Is(err, io.EOF) || x.request.Context().Err() != nil {
		return err
	}
	if failure, ok := errors.AsType[net.Error](err); ok && failure.Timeout() {
		return err
	}
	return &cutOffError{time.Since(x.began), err}
}

// explainMissingResponse does the same for an error of http.Client.Do, which keeps its type.
func (x cutOffExplainer) explainMissingResponse(err error) error {
	if call, ok := errors.AsType[*url.Error](err); ok && x.request.Context().Err() == nil && isConnectionBroken(err) {
		return &url.Error{Op: call.Op, URL: call.URL, Err: &cutOffError{time.Since(x.began), call.Err}}
	}
	return err
}

// explainedBody is the body of a response, whose reads fail with a *cutOffError.
type explainedBody struct {
	io.ReadCloser
	cutOffExplainer
}

func (b explainedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	return n, b.explain(err)
}

// withoutDecoderWrapping returns the *cutOffError in a decoder's error, or else that error.
func withoutDecoderWrapping(err error) error {
	if cut, ok := errors.AsType[*cutOffError](err); ok {
		return cut
	}
	return err
}
