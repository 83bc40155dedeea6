package httpapi

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"leat/api"
	"leat/api/access"
	"leat/eventstore/spec"
)

var openAPIDoc = operation{
	id: "openapi", summary: "Get this document",
	responses: okResponses[map[string]any]("The document, in OpenAPI 3.1."),
}

func (s *server) openAPI(c *call) error {
	c.write(http.StatusOK, jsonType, s.openAPIDocument())
	return nil
}

// securitySchemes are the credentials that access.Guard accepts. Any of them is enough.
var securitySchemes = map[string]*huma.SecurityScheme{
	"token":       {Type: "http", Scheme: "bearer", Description: "A token of a user, or one of the OIDC issuer."},
	"password":    {Type: "http", Scheme: "basic", Description: "The name and the password of a user."},
	"session":     {Type: "apiKey", In: "cookie", Name: access.Cookie, Description: "The cookie that POST /v1/session sets."},
	"certificate": {Type: "mutualTLS", Description: "A client certificate whose common name is the user."},
}

// Document returns the OpenAPI document of the API. The types of package api give the schemas.
func Document(version string) []byte {
	registry := huma.NewMapRegistry("#/components/schemas/", huma.DefaultSchemaNamer)
	doc := &huma.OpenAPI{
		OpenAPI: "3.1.0",
		Info: &huma.Info{
			Title:       "Leat",
			Version:     version,
			Description: "An event-sourced message broker on PostgreSQL. A broker on loopback needs no credentials until it has a user.",
		},
		Components: &huma.Components{Schemas: registry, SecuritySchemes: securitySchemes},
		// The empty security requirement at the end allows anonymous access, which applies to a broker without users.
		Security: []map[string][]string{{"token": {}}, {"password": {}}, {"session": {}}, {"certificate": {}}, {}},
	}
	for _, r := range new(server).routes() {
		doc.AddOperation(r.openAPIOperation(registry))
	}
	annotatePolicySchema(registry)
	openResponseSchemas(registry)
	// oapi-codegen would call this enum PointOutcome, which is the name of a schema. Other generators ignore the extension.
	registry.Map()["Point"].Properties["outcome"].Extensions = map[string]any{"x-go-type-name": "PointMessageOutcome"}
	// The codes are not an enum, because generated clients would refuse those of a later release.
	registry.Map()["Problem"].Description = "The body of every error response. Its code is one of: " + strings.Join(errorCodeNames(), ", ") + "."
	data, err := doc.MarshalJSON()
	if err != nil {
		panic(fmt.Errorf("write the OpenAPI document: %w", err)) // the routes are constant, so a test finds this error
	}
	return data
}

// openResponseSchemas allows unknown fields in responses and frames, so that generated clients accept those of a later
// release. Schemas that only requests use stay closed, because the broker refuses unknown fields.
func openResponseSchemas(registry huma.Registry) {
	sent := huma.NewMapRegistry("#/components/schemas/", huma.DefaultSchemaNamer)
	for _, r := range new(server).routes() {
		r.op.bodies = nil
		r.op.example = ""
		r.openAPIOperation(sent)
	}
	for name := range sent.Map() {
		registry.Map()[name].AdditionalProperties = nil
	}
}

// annotatePolicySchema annotates each policy field in the OpenAPI schema with its category (x-topic) and the kinds of channel
// to which it applies (x-channels). The console uses them for its forms.
func annotatePolicySchema(registry huma.Registry) {
	for _, field := range spec.PolicyFields() {
		schema := registry.Schema(reflect.TypeFor[api.PolicyPatch](), true, "")
		for name := range strings.SplitSeq(field.Path, ".") {
			schema = registry.SchemaFromRef(schema.Ref).Properties[name]
		}
		schema.Extensions = map[string]any{"x-topic": field.Topic, "x-channels": field.For}
	}
}

func (r route) openAPIOperation(registry huma.Registry) *huma.Operation {
	op := &huma.Operation{
		OperationID: r.op.id,
		Method:      r.method,
		Path:        r.path,
		Summary:     r.op.summary,
		Description: r.op.description,
		Tags:        []string{openAPITagOf(r.path)},
		Parameters:  r.parameters(registry),
		Responses:   map[string]*huma.Response{},
	}
	if r.requiredRight&access.Everyone != 0 {
		op.Security = []map[string][]string{} // an empty list overrides the global security requirement
	}
	if len(r.op.bodies) > 0 {
		op.RequestBody = &huma.RequestBody{Required: !r.op.bodies[0].optional, Content: map[string]*huma.MediaType{}}
	}
	// OpenAPI has no place for the frames of a WebSocket, and huma leaves out a schema to which nothing refers.
	var frames []*huma.Schema
	for _, frame := range r.op.webSocketFrameTypes {
		frames = append(frames, schemaOf(registry, frame))
	}
	if frames != nil {
		op.Extensions = map[string]any{"x-frames": frames}
	}
	for _, b := range r.op.bodies {
		op.RequestBody.Content[b.contentType] = &huma.MediaType{Schema: schemaOf(registry, b.goType)}
	}
	if r.op.example != "" {
		op.RequestBody.Content[jsonType].Example = json.RawMessage(r.op.example)
	}
	for _, a := range r.op.responses {
		status := strconv.Itoa(a.status)
		response := op.Responses[status]
		if response == nil {
			response = &huma.Response{Description: a.doc, Content: map[string]*huma.MediaType{}}
			op.Responses[status] = response
		}
		if a.contentType != "" {
			response.Content[a.contentType] = &huma.MediaType{Schema: schemaOf(registry, a.goType)}
		}
	}
	op.Responses["default"] = &huma.Response{
		Description: "The broker refused the request. The schema Problem lists the codes.",
		Content:     map[string]*huma.MediaType{api.ContentProblem: {Schema: schemaOf(registry, reflect.TypeFor[api.Problem]())}},
	}
	return op
}

// openAPITagOf returns the OpenAPI tag of an operation: the resource in its path.
func openAPITagOf(path string) string {
	if rest, ok := strings.CutPrefix(path, "/v1/"); ok {
		noun, _, _ := strings.Cut(rest, "/")
		return noun
	}
	return "server"
}

var pathParameterPattern = regexp.MustCompile(`\{(\w+)\}`)

func (r route) parameters(registry huma.Registry) (list []*huma.Param) {
	for _, match := range pathParameterPattern.FindAllStringSubmatch(r.path, -1) {
		of := reflect.TypeFor[string]()
		if match[1] == "id" {
			of = reflect.TypeFor[int64]()
		}
		list = append(list, &huma.Param{Name: match[1], In: "path", Required: true, Schema: schemaOf(registry, of)})
	}
	for _, p := range r.op.query {
		list = append(list, p.openAPIParam(registry, "query"))
	}
	if r.op.cacheable {
		list = append(list, parameter{"Cache-Control", reflect.TypeFor[string](), "max-age=5 accepts a response that the broker cached in the last 5 seconds, and max-age=0 only one that it computes after the request has arrived; max-stale=60 accepts a costly one that is up to a minute older; the header Age tells its age"}.
			openAPIParam(registry, "header"))
	}
	for _, p := range r.op.headers {
		list = append(list, p.openAPIParam(registry, "header"))
	}
	list = append(list, parameter{"Leat-Client", reflect.TypeFor[string](), "name of the client in the log, after the name of the user; default: the remote host"}.
		openAPIParam(registry, "header"))
	return list
}

func (p parameter) openAPIParam(registry huma.Registry, in string) *huma.Param {
	return &huma.Param{Name: p.name, In: in, Description: p.doc, Schema: schemaOf(registry, p.goType)}
}

// schemaOf returns the schema of a type. nil stands for any bytes.
func schemaOf(registry huma.Registry, of reflect.Type) *huma.Schema {
	if of == nil {
		return &huma.Schema{}
	}
	return registry.Schema(of, true, "Empty")
}

func errorCodeNames() (list []string) {
	for _, code := range slices.Sorted(maps.Keys(api.Codes())) {
		list = append(list, string(code))
	}
	return list
}

// ConfigurationSchema returns the JSON Schema of a configuration file.
func ConfigurationSchema() []byte {
	registry := huma.NewMapRegistry("#/$defs/", huma.DefaultSchemaNamer)
	of := schemaOf(registry, reflect.TypeFor[api.Configuration]())
	text, err := json.MarshalIndent(map[string]any{
		"$schema": "https://json-schema.org/draft/2020-12/schema", "$ref": of.Ref, "$defs": registry.Map(),
	}, "", "  ")
	if err != nil {
		panic(fmt.Errorf("write the schema of a configuration: %w", err)) // the types are constant, so a test finds this error
	}
	return text
}
