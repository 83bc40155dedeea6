package httpapi

import (
	"net/http"
	"reflect"
	"strings"

	"leat/api/access"
	"leat/eventstore/priority"
)

// route is a method and a path, with their handler and their description.
type route struct {
	method        string
	path          string // as in OpenAPI: /v1/channels/{name}
	requiredRight access.Right
	handler       func(*call) error
	op            operation
}

// ginPath writes a path in gin's notation.
func ginPath(path string) string {
	return strings.NewReplacer("{", ":", "}", "").Replace(path)
}

// operation describes a route in the OpenAPI document. The server refuses query parameters that are
// not in the description.
type operation struct {
	id                  string
	summary             string
	description         string // further text after the summary
	example             string // a JSON request body; TestDocumentExamples sends it
	highTraffic         bool   // requests are logged at debug level
	readsMessages       bool   // the route returns messages without consuming them, and leaves the audit to server.authorizeRequest
	readOnly            bool   // the request changes nothing, although its method is POST
	cacheable           bool   // responses depend only on the user's rights, and may be cached (server.serveCached)
	servesWebSocket     bool   // the route serves WebSockets, and also sends refusals over them
	query               []parameter
	ignoresUnknownQuery bool // other query parameters are ignored, instead of refused
	headers             []parameter
	bodies              []bodySpec // one for each content type
	responses           []responseSpec
	webSocketFrameTypes []reflect.Type // WebSocket frame types to list in the OpenAPI document

	inputClass priority.Class // decides how much of the input budget is open to the body
}

// parameter is a query parameter or a header.
type parameter struct {
	name   string
	goType reflect.Type
	doc    string
}

// bodySpec is a request body. If its type is nil, it may have any bytes.
type bodySpec struct {
	contentType string
	goType      reflect.Type
	optional    bool
}

// responseSpec describes a successful response in the OpenAPI document. If its type is nil, it has no schema.
type responseSpec struct {
	status      int
	doc         string
	goType      reflect.Type
	contentType string
}

func queryParameter[T any](name, doc string) parameter {
	return parameter{name, reflect.TypeFor[T](), doc}
}

func headerParameter[T any](name, doc string) parameter {
	return parameter{name, reflect.TypeFor[T](), doc}
}

// jsonBody describes a JSON request body.
func jsonBody[T any]() []bodySpec { return []bodySpec{{jsonType, reflect.TypeFor[T](), false}} }

// optionalJSONBody describes a JSON request body that may be missing.
func optionalJSONBody[T any]() []bodySpec { return []bodySpec{{jsonType, reflect.TypeFor[T](), true}} }

// jsonResponse describes a JSON response.
func jsonResponse[T any](status int, doc string) responseSpec {
	return responseSpec{status, doc, reflect.TypeFor[T](), jsonType}
}

// okResponses describes a JSON response with status 200, for routes that have no other response.
func okResponses[T any](doc string) []responseSpec {
	return []responseSpec{jsonResponse[T](http.StatusOK, doc)}
}

const (
	jsonType   = "application/json"
	bytesType  = "application/octet-stream"
	ndjsonType = "application/x-ndjson"
	sseType    = "text/event-stream"
)

// withPagingParameters adds the parameters that all paged lists have.
func withPagingParameters(more ...parameter) []parameter {
	return append(more,
		queryParameter[string]("cursor", "nextCursor of the page before"),
		queryParameter[int]("limit", "maximum number of items in the page, 1 to 1000; default 100"))
}
