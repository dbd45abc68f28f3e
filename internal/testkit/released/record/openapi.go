package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/getkin/kin-openapi/openapi3"
)

// openAPI lists the operations, parameters and responses in the node's OpenAPI document. Other
// tests check that document against the handlers.
func (n *node) openAPI(ctx context.Context) (list []string, err error) {
	text, err := n.do(ctx, step{Request: "GET /v1/openapi.json"})
	if err != nil {
		return nil, err
	}
	doc, err := openapi3.NewLoader().LoadFromData([]byte(text.Text))
	if err != nil {
		return nil, err
	}
	for path, item := range doc.Paths.Map() {
		for method, o := range item.Operations() {
			name := method + " " + path
			for _, p := range append(item.Parameters, o.Parameters...) {
				list = append(list, fmt.Sprintf("%s takes %s %s", name, p.Value.In, p.Value.Name))
			}
			if o.RequestBody != nil {
				list = append(list, content(name+" takes", o.RequestBody.Value.Content)...)
			}
			for status, r := range o.Responses.Map() {
				list = append(list, name+" answers "+status)
				list = append(list, content(name+" answers", r.Value.Content)...)
				for header := range r.Value.Headers {
					list = append(list, name+" answers "+status+" with "+header)
				}
			}
		}
	}
	return list, nil
}

func content(name string, c openapi3.Content) (list []string) {
	for form, media := range c {
		list = append(list, name+" "+form)
		list = append(list, schema(name+" "+form+" ", media.Schema)...)
	}
	return list
}

// schema lists the fields of a JSON value and their allowed values. It omits the names and nesting
// of schemas, which are not part of the compatibility guarantee.
func schema(path string, s *openapi3.SchemaRef) (list []string) {
	if s == nil {
		return nil
	}
	for name, p := range s.Value.Properties {
		list = append(list, schema(path+"."+name, p)...)
	}
	for _, all := range []openapi3.SchemaRefs{s.Value.AllOf, s.Value.AnyOf, s.Value.OneOf} {
		for _, part := range all {
			list = append(list, schema(path, part)...)
		}
	}
	for _, v := range s.Value.Enum {
		list = append(list, fmt.Sprintf("%s = %v", strings.TrimSpace(path), v))
	}
	if s.Value.Items != nil {
		return append(list, schema(path+"[]", s.Value.Items)...)
	}
	if s.Value.Type != nil && !s.Value.Type.Is("object") {
		list = append(list, strings.TrimSpace(path)+" "+strings.Join(s.Value.Type.Slice(), " or "))
	}
	return list
}
