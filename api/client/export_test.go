package client

import "net/http"

// TransportOf returns the transport that a client has made for itself.
func TransportOf(c *Client) *http.Transport { return c.http.Transport.(*http.Transport) }

// Waiting returns the number of messages that the publisher has queued but not sent.
func Waiting(p *Publisher) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.queue)
}

// DecodeMessages exports decodeMessages.
var DecodeMessages = decodeMessages

// ReadsByHand reports whether DecodeMessages reads a frame without encoding/json.
func ReadsByHand(data []byte) bool {
	s := fastJSONScanner{rest: data}
	_, ok := s.readMessagesFrame()
	return ok
}

// DecodeKeyPage exports decodeKeyPage.
var DecodeKeyPage = decodeKeyPage

// ScansKeyPage reports whether DecodeKeyPage reads a page on its fast path.
func ScansKeyPage(data []byte) bool {
	s := fastJSONScanner{rest: data}
	_, ok := s.readKeyPage()
	return ok
}
