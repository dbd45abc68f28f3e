package httpapi

//go:generate go test -run TestReference . -update-docs

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"text/template"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/refdoc"
)

// reportSchemas are the responses for operators, of which the page lists only the field names.
var reportSchemas = []string{"Status", "Cluster", "Client", "ClientDetails", "LockEntry", "Consumer", "Message", "DeadLetter", "InboxStats"}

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
	index   refdoc.Index
	schemas []string          // the schemas that the page has linked to so far
	headers map[string]string // descriptions of the response headers
	errors  map[string]string // descriptions of the shared error responses
}

func TestReferenceHTTPAPI(t *testing.T) {
	p := &apiPage{t: t, index: refdoc.Index{}, headers: map[string]string{}, errors: map[string]string{}}
	require.NoError(t, json.Unmarshal(openAPI, p))
	var shared, sequenced []refdoc.Option
	for _, name := range sortedKeys(p.Components["parameters"]) {
		if x := p.Components["parameters"][name]; isSequenced(name) {
			sequenced = append(sequenced, p.parameter(x))
		} else if x.In == "path" || x.Required != true {
			shared = append(shared, p.parameter(x))
		}
	}
	parts := map[string]string{
		"Description": refdoc.Wrap(p.Info.Description),
		"Token":       refdoc.Wrap(p.Components["securitySchemes"]["token"].Description),
		"Parameters":  p.index.Describe("shared parameters", "Parameter", shared),
		"Sequenced":   p.index.Describe("sequenced writes", "Parameter", sequenced),
	}
	var links, routes string
	for _, o := range operations {
		links += "- " + refdoc.Link(o.method+" "+o.path) + "\n"
		routes += p.route(o)
	}
	parts["Routes"], parts["Headers"], parts["Errors"] = links+routes, sortedTable("Header", p.headers), sortedTable("Response", p.errors)
	for i := 0; i < len(p.schemas); i++ { // rendering a schema may append more schemas to the list
		parts["Schemas"] += p.schema(p.schemas[i])
	}
	for _, s := range p.Components["schemas"] {
		p.fields("", s) // requires a description even for the fields that the page omits
	}
	generatePage(t, "http-api.md", parts)
}

func generatePage(t *testing.T, name string, parts map[string]string) {
	var page strings.Builder
	require.NoError(t, template.Must(template.ParseFiles("testdata/"+name+".tmpl")).Execute(&page, parts))
	doctest.Generated(t, "docs/reference/"+name, page.String())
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

func (p *apiPage) route(o operation) string {
	e, heading := p.find(o), o.method+" "+o.path
	var parameters []refdoc.Option
	var sequenced string
	for _, x := range slices.Concat(p.Paths[o.path].Parameters, e.Parameters) {
		if isSequenced(path.Base(x.Ref)) {
			sequenced = "Can be [sequenced](#sequenced-writes).\n"
		} else if x.Ref == "" || p.resolve(x).In != "path" {
			parameters = append(parameters, p.parameter(p.resolve(x)))
		}
	}
	text := "\n### " + heading + "\n" + paragraph(e.Summary+" "+e.Description) + sequenced +
		p.index.Describe(heading, "Parameter", parameters)
	if e.RequestBody != nil && e.RequestBody.Content[jsonText] != nil {
		media := e.RequestBody.Content[jsonText]
		s := p.resolve(media.Schema)
		text += "\n```json\n" + string(media.Example) + "\n```\n" + paragraph(s.Description) +
			p.index.Describe(heading, "Field", p.fields("", s))
	}
	return text + p.responses(heading, e.Responses)
}

// isSequenced reports whether a parameter is one of those that all sequenced writes share.
func isSequenced(component string) bool { return strings.HasPrefix(component, "sequenced.") }

func (p *apiPage) parameter(x *element) refdoc.Option {
	return p.option(x.Name, x.In, x.Description, x.Required == true, x.Schema)
}

// responses lists a route's own responses, and collects its headers and shared errors.
func (p *apiPage) responses(heading string, responses map[string]*element) string {
	text := "\n"
	for _, status := range sortedKeys(responses) {
		r := p.resolve(responses[status])
		for name, h := range r.Headers {
			p.headers[code(name)] = p.resolve(h).Description
		}
		if ref := responses[status].Ref; ref != "" && status >= "400" {
			p.errors[status+" "+path.Base(ref)] = r.Description
		} else {
			text += "- " + annotate("**"+status+"**", p.bodyOf(r)) + ": " + r.Description + "\n"
		}
	}
	if ok := responses["200"]; ok != nil && ok.Content[jsonText] != nil {
		text += p.index.Describe(heading, "Response field", p.fields("", ok.Content[jsonText].Schema))
	}
	return text
}

func (p *apiPage) schema(name string) string {
	s := p.Components["schemas"][name]
	text := "\n### " + name + "\n" + paragraph(s.Description)
	if slices.Contains(reportSchemas, name) {
		return text + paragraph("Fields: "+code(sortedKeys(s.Properties)...)+".")
	}
	return text + p.index.Describe(name, "Field", p.fields("", s))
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
	return refdoc.Link(name)
}

// fields flattens a schema, its mixins and its inline objects. A _base64 field shares the row of the field it replaces.
func (p *apiPage) fields(prefix string, s *element) (options []refdoc.Option) {
	required, _ := s.Required.([]any)
	properties := map[string]*element{}
	for _, choice := range s.OneOf {
		maps.Copy(properties, choice.Properties)
	}
	choices := slices.DeleteFunc(sortedKeys(properties), isBase64)
	maps.Copy(properties, s.Properties)
	for _, name := range slices.DeleteFunc(sortedKeys(properties), isBase64) {
		f := properties[name]
		o := p.option(prefix+name, "", cmp.Or(f.Description, p.resolve(f).Description),
			slices.Contains(required, any(name)) || slices.Equal(choices, []string{name}), f)
		if properties[name+"_base64"] != nil {
			o.Syntax = strings.Replace(o.Syntax, code(o.Name), code(o.Name)+" or "+code(o.Name+"_base64"), 1)
		}
		if len(choices) > 1 && name == choices[0] {
			o.Description += " Exactly one of " + code(choices...) + " is required."
		}
		options = append(append(options, o), p.fields(o.Name+".", cmp.Or(f.Items, f))...)
	}
	for _, mixin := range s.AllOf {
		options = append(options, p.fields(prefix, p.resolve(mixin))...)
	}
	return options
}

func isBase64(field string) bool { return strings.HasSuffix(field, "_base64") }

func (p *apiPage) option(name, in, description string, required bool, s *element) refdoc.Option {
	require.NotEmpty(p.t, description, "%s has no description in openapi.json", name)
	if s.Enum != nil {
		description += " Values: " + code(s.Enum...) + "."
	}
	if s.Default != nil {
		description += fmt.Sprintf(" Default: `%v`.", s.Default)
	}
	syntax := annotate(code(name), in, p.typeOf(s), map[bool]string{true: "required"}[required])
	return refdoc.Option{Name: name, Syntax: syntax, Description: description, Required: required}
}

// annotate appends notes in parentheses, except for those that the page declares as the default.
func annotate(text string, notes ...string) string {
	notes = slices.DeleteFunc(notes, func(note string) bool { return note == "" || note == "query" || note == "string" })
	if len(notes) == 0 {
		return text
	}
	return text + " (" + strings.Join(notes, ", ") + ")"
}

func paragraph(text string) string {
	if text == "" {
		return ""
	}
	return "\n" + refdoc.Wrap(text)
}

func sortedTable(title string, descriptions map[string]string) string {
	var rows [][]string
	for _, name := range sortedKeys(descriptions) {
		rows = append(rows, []string{name, descriptions[name]})
	}
	return doctest.Table([]string{title, "Description"}, rows)
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func code(names ...string) string {
	var quoted []string
	for _, name := range names {
		quoted = append(quoted, "`"+cmp.Or(name, `""`)+"`")
	}
	return strings.Join(quoted, ", ")
}
