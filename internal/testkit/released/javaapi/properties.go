package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
)

// Spring's annotation processor writes this file.
const metadataFile = "spring-boot-starter/target/classes/META-INF/spring-configuration-metadata.json"

// compareProperties checks that each released property has kept its name, type and default.
func compareProperties(old, current fs.FS) error {
	was, oldErr := properties(old)
	now, currentErr := properties(current)
	if err := errors.Join(oldErr, currentErr); err != nil {
		return err
	}
	var breaks []error
	for _, property := range was {
		if !slices.Contains(now, property) {
			breaks = append(breaks, fmt.Errorf("the property %s was removed or changed", property))
		}
	}
	return errors.Join(breaks...)
}

func properties(build fs.FS) (list []string, err error) {
	text, err := fs.ReadFile(build, metadataFile)
	if err != nil {
		return nil, err
	}
	var metadata struct {
		Properties []struct {
			Name, Type   string
			DefaultValue any
		}
	}
	if err := json.Unmarshal(text, &metadata); err != nil {
		return nil, fmt.Errorf("%s: %w", metadataFile, err)
	}
	if len(metadata.Properties) == 0 {
		return nil, fmt.Errorf("%s lists no properties", metadataFile)
	}
	for _, p := range metadata.Properties {
		list = append(list, fmt.Sprintf("%s (%s, default %v)", p.Name, p.Type, p.DefaultValue))
	}
	return list, nil
}
