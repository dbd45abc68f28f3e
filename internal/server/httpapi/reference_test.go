package httpapi

//go:generate go test -run TestReference . -update-docs

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const apiIntroduction = `# HTTP API reference

This page is generated from the OpenAPI document that every node serves at ` + "`/v1/openapi.json`" + `.
See the [HTTP guide](../store/http.md) for examples, [errors](errors.md) for the error codes, and
[monitoring](../operations/monitoring.md) for the health and metrics endpoints.`

const sequencedIntroduction = `A [registered client](../store/http.md#register-a-client) adds all of these fields except
` + "`cancel`" + ` to a write, in place of an ` + "`Idempotency-Key`" + `. They require feature level 4.`

// element combines the fields of every kind of OpenAPI object that the reference page shows.
type element struct {
	Ref                                     string `json:"$ref"`
	Name, In, Type, Summary, Description    string
	Required                                any // a boolean, or a list of names in a schema
	Default                                 any
	Enum                                    []string
	Example                                 json.RawMessage
	Schema, Items, RequestBody              *element
	Get, Put, Post, Delete                  *element
	Parameters, AllOf, OneOf                []*element
	Properties, Responses, Content, Headers map[string]*element
}

// apiPage renders openapi.json as Markdown.
type apiPage struct {
	Info       element
	Paths      map[string]*element
	Components map[string]map[string]*element

	t       *testing.T
	blocks  []string
	schemas []string          // the schemas that the page has linked to so far
	headers map[string]string // descriptions of the response headers
	errors  map[string]string // statuses of the shared error responses
}

func TestReferenceHTTPAPI(t *testing.T) {
	p := &apiPage{t: t, headers: map[string]string{}, errors: map[string]string{}}
	require.NoError(t, json.Unmarshal(openAPI, p))
	p.add(apiIntroduction, wrap(p.Info.Description),
		wrap("`Authorization: Bearer TOKEN`: "+p.Components["securitySchemes"]["token"].Description), "## Routes")
	var index [][]string
	for _, o := range operations {
		index = append(index, []string{link(o.method + " " + o.path), p.find(o).Summary})
	}
	p.table(index, "Route", "Purpose")
	for _, o := range operations {
		p.route(o)
	}
	p.add("## Sequenced writes", sequencedIntroduction)
	p.parameters(slices.DeleteFunc(p.Paths["/v1/txn"].Post.Parameters, func(x *element) bool { return !isSequenceField(x) }))
	p.sharedResponses()
	p.add("## Schemas")
	for i := 0; i < len(p.schemas); i++ { // rendering a schema may append more schemas to the list
		s := p.Components["schemas"][p.schemas[i]]
		p.add("### "+p.schemas[i], wrap(s.Description))
		p.fieldTable(s)
	}
	doctest.Generated(t, "docs/reference/http-api.md", strings.Join(p.blocks, "\n\n"))
}

func (p *apiPage) add(blocks ...string) {
	for _, b := range blocks {
		if b = strings.TrimSpace(b); b != "" {
			p.blocks = append(p.blocks, b)
		}
	}
}

func (p *apiPage) table(rows [][]string, header ...string) {
	if len(rows) > 0 {
		p.add(doctest.Table(header, rows))
	}
}

func (p *apiPage) find(o operation) *element {
	item := p.Paths[o.path]
	return map[string]*element{"GET": item.Get, "PUT": item.Put, "POST": item.Post, "DELETE": item.Delete}[o.method]
}

func (p *apiPage) resolve(e *element) *element {
	if e.Ref == "" {
		return e
	}
	return p.Components[path.Base(path.Dir(e.Ref))][path.Base(e.Ref)]
}

func (p *apiPage) route(o operation) {
	e := p.find(o)
	p.add("### "+o.method+" "+o.path, wrap(e.Summary+" "+e.Description))
	p.parameters(slices.DeleteFunc(slices.Concat(p.Paths[o.path].Parameters, e.Parameters), isSequenceField))
	if slices.ContainsFunc(e.Parameters, isSequenceField) {
		p.add("Can be [sequenced](#sequenced-writes).")
	}
	if body := e.RequestBody; body != nil {
		p.add("Request body: " + p.bodyOf(body) + ".")
		if media := body.Content[jsonText]; media != nil {
			p.add("```json\n" + string(media.Example) + "\n```")
		}
	}
	p.responses(e.Responses)
}

// isSequenceField reports whether a parameter is one of those that all writes share.
func isSequenceField(x *element) bool { return strings.HasPrefix(path.Base(x.Ref), "sequenced.") }

func (p *apiPage) parameters(list []*element) {
	var rows [][]string
	for _, x := range list {
		x = p.resolve(x)
		rows = append(rows, []string{code(x.Name), x.In, p.typeOf(x.Schema), yesNo(x.Required == true),
			p.describe(x.Name, x.Description, x.Schema)})
	}
	p.table(rows, "Parameter", "In", "Type", "Required", "Description")
}

func (p *apiPage) responses(responses map[string]*element) {
	var rows [][]string
	var shared []string
	for _, status := range sortedKeys(responses) {
		r := p.resolve(responses[status])
		for name, h := range r.Headers {
			p.headers[name] = p.resolve(h).Description
		}
		if ref := responses[status].Ref; ref != "" && status >= "400" {
			p.errors[path.Base(ref)] = status
			shared = append(shared, status+" "+path.Base(ref))
			continue
		}
		rows = append(rows, []string{status, p.bodyOf(r), code(sortedKeys(r.Headers)...), r.Description})
	}
	p.table(rows, "Status", "Body", "Headers", "Description")
	if media := responses["200"].Content[jsonText]; media != nil {
		p.fieldTable(media.Schema)
	}
	p.add(wrap("[Errors](#error-responses): " + strings.Join(shared, ", ") + "."))
}

func (p *apiPage) sharedResponses() {
	var headers, failures [][]string
	for _, name := range sortedKeys(p.headers) {
		headers = append(headers, []string{code(name), p.headers[name]})
	}
	for name, status := range p.errors {
		failures = append(failures, []string{status + " " + name, p.Components["responses"][name].Description})
	}
	slices.SortFunc(failures, slices.Compare)
	p.add("## Response headers")
	p.table(headers, "Header", "Description")
	p.add("## Error responses", "The body of every error is a [Problem](#problem), sent as `application/problem+json`.")
	p.table(failures, "Response", "Description")
}

func (p *apiPage) bodyOf(e *element) string {
	var types []string
	for _, media := range sortedKeys(e.Content) {
		if strings.HasSuffix(media, "json") {
			types = append(types, p.typeOf(e.Content[media].Schema))
		} else {
			types = append(types, "raw bytes")
		}
	}
	return strings.Join(slices.Compact(types), " or ")
}

func (p *apiPage) typeOf(s *element) string {
	switch target := p.resolve(s); {
	case s.Items != nil:
		return "array of " + p.typeOf(s.Items)
	case s.Ref == "" || target.Type != "object":
		return target.Type
	}
	name := path.Base(s.Ref)
	if !slices.Contains(p.schemas, name) {
		p.schemas = append(p.schemas, name)
	}
	return link(name)
}

func (p *apiPage) fieldTable(s *element) {
	p.table(p.fields("", s), "Field", "Type", "Required", "Description")
}

// fields flattens a schema, its mixins and its inline objects into table rows.
func (p *apiPage) fields(prefix string, s *element) (rows [][]string) {
	required, _ := s.Required.([]any)
	for _, name := range sortedKeys(s.Properties) {
		f := s.Properties[name]
		rows = append(rows, []string{code(prefix + name), p.typeOf(f), yesNo(slices.Contains(required, any(name))),
			p.describe(name, cmp.Or(f.Description, p.resolve(f).Description), f)})
		rows = append(rows, p.fields(prefix+name+".", f)...)
		if f.Items != nil {
			rows = append(rows, p.fields(prefix+name+"[].", f.Items)...)
		}
	}
	for _, mixin := range s.AllOf {
		rows = append(rows, p.fields(prefix, p.resolve(mixin))...)
	}
	var choices []string
	for _, choice := range s.OneOf {
		choices = append(choices, sortedKeys(choice.Properties)...)
	}
	for i, choice := range s.OneOf {
		row := p.fields(prefix, choice)[0]
		row[2] = "instead of " + code(choices[0])
		if i == 0 {
			row[2] = "one of " + code(choices...)
		}
		rows = append(rows, row)
	}
	return rows
}

func (p *apiPage) describe(name, description string, s *element) string {
	require.NotEmpty(p.t, description, "%s has no description in openapi.json", name)
	if s.Enum != nil {
		description += " Values: " + code(s.Enum...) + "."
	}
	if s.Default != nil {
		description += fmt.Sprintf(" Default: `%v`.", s.Default)
	}
	return description
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func yesNo(b bool) string { return map[bool]string{true: "yes", false: "no"}[b] }

func code(names ...string) string {
	var quoted []string
	for _, name := range names {
		quoted = append(quoted, "`"+cmp.Or(name, `""`)+"`")
	}
	return strings.Join(quoted, ", ")
}

var (
	anchor   = strings.NewReplacer(" ", "-", "/", "", "{", "", "}", "", ".", "")
	fullLine = regexp.MustCompile(`(.{1,100})(?: |\n|$)`)
)

func link(heading string) string {
	return "[" + heading + "](#" + anchor.Replace(strings.ToLower(heading)) + ")"
}

func wrap(text string) string { return fullLine.ReplaceAllString(strings.TrimSpace(text), "$1\n") }
