// Package httpapi serves Leat's HTTP API: JSON under /v1, health checks, and the OpenAPI document that describes all
// routes. docs/reference/http.md has the conventions, raw bodies, response caching and the routes.
//
// Apart from Origins, which server.Config exposes, this package may change in any release.
//
// # Guarantees beyond the manual
//
//   - Bad input gets a problem with a status of 4xx, and never 500. The problem names the code, the
//     field and the index of the item. The broker stores nothing of the request (TestBadInput).
//   - The OpenAPI document lists exactly the routes that are served, and all responses match it
//     (TestContract).
//   - Every error, 404 and 405 included, is application/problem+json (TestProblems). With status
//     503 it says when to try again.
//   - A waiting poll ends when its client disconnects (TestPollEndsWithClient). The broker releases
//     at once the messages that the client did not get (TestPollsThatAreCutOff).
//   - Request bodies count against the input budget until the response. The broker refuses further ones
//     as overloaded (TestPublishesThatWait). If no byte of a body arrives for a minute, the broker
//     ends the request. A body may be slow otherwise (TestSlowBodies_Long).
//   - A subscription as NDJSON or Server-Sent Events says why it ends (TestSubscribeNDJSON,
//     TestSubscribeSSE, TestSubscribeEndsAtStop). A client that does not read its subscription
//     delays no other client (TestUnreadLinesDelayNobody).
//   - A slow request gets heartbeats if its client accepts them, and then the response that it would have got without
//     them (TestHeartbeats). Handlers know nothing of this: heartbeats.go puts a writer below them.
//   - A client that follows the log gets each event once and in order, and no event above an open
//     append (TestFollowEvents). It is told when the broker stops (TestFollowEndsWithTheBroker).
//     A slow client holds no snapshot.
//   - Pages of other hosts may only read streams and consume queues, and only if the operator allows
//     their origin (TestSubscribeOrigins, TestBrowser_System). The broker refuses requests for a host name
//     that is not its own, whatever the name resolves to (TestRebinding). origin.go has all rules.
//
// # How it works
//
//	request -> middleware (id, log, recovery, host, cross-origin) -> gin's router
//	        -> admit: user, parameters, right -> share: response cache
//	        -> route's handler: strict decoding
//	        -> commands or queries
//	        -> wire types of package api, written by api.Append
//
// routes.go has every route in one table. A handler gets a call, which has the request. It may return an error, and
// problem.go makes a problem of it. Only the router of gin is used, and not its binding, rendering and logging.
//
// This package streams subscriptions as NDJSON or SSE. If the client asks for a WebSocket, package ws serves it, and
// the client also gets refusals over the WebSocket. A WebSocket outlives its request, so the request is logged when the
// WebSocket ends.
//
// # Failure handling
//
// A panic in a handler is logged with its stack, and the client gets status 500. Every refusal is logged with the
// request's id, code and detail, at a bounded rate (TestRefusalsAreLogged). An error that is not a *domain.Error
// becomes status 500. Its text is in the log, and not in the response. If an NDJSON response cannot continue, its last
// line is {"error": Problem}. Without such a line, the response is complete.
//
// # What it does not do
//
// It does not listen on an address, and knows no TLS: the caller's http.Server does. Package access knows users and
// their rights, and routes.go says which right a request needs. Shutdown ends streaming responses.
//
// Reading order: routes.go, server.go, access.go, call.go, problem.go, then the file of a noun. subscribe.go belongs
// together with streaming.go and origin.go, and events.go with all_events.go. route.go and openapi.go make the
// OpenAPI document.
package httpapi
