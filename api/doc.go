// Package api has the JSON types of Leat's HTTP API and WebSockets. They are plain structs,
// which server, client and command line share. docs/reference/http.md has the conventions of the JSON.
//
// The types that the clients send and receive are public. What only the broker uses, such as Streams, AppendMessagesFrame
// and ProblemOf, may change in any release.
//
// # Guarantees
//
//   - A consumer gets exactly the bytes that were published (TestContentIsExact). Marshal
//     copies payloads, because a JSON library would drop their white space.
//   - Apart from payloads, Marshal and encoding/json write the same document
//     (TestMarshalMatchesEncodingJSON).
//   - Every error code has one status and one title (TestEveryCodeHasAStatus), and one close
//     code of WebSockets (TestCloseCodes).
//
// # How it works
//
// Names are in camelCase, times are in UTC and have nanoseconds, and ids and positions are JSON numbers.
//
// NewContent puts a payload into the field payload if the content type is JSON, and the bytes are JSON that stays the
// same inside another document. All other bytes go into payloadBase64. A message whose JSON begins or ends with white
// space has both fields, and payloadBase64 has the exact bytes. So has JSON of several lines, where a message must fit on one.
//
// # What it does not do
//
// It does not check requests; package httpapi does. It knows nothing of HTTP except the statuses
// of problems.
package api
