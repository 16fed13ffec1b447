// Prints the kinds, field paths and enum values of the CRDs in the files that its arguments name.
//
// The lines have the format of control/resources/schema.txt, and are sorted. They cover `spec` of all served versions.
package main

import (
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"
)

type definition struct {
	Spec struct {
		Group    string
		Names    struct{ Kind string }
		Versions []struct {
			Served bool
			Schema struct{ OpenAPIV3Schema schema }
		}
	}
}

type schema struct {
	Properties           map[string]schema
	Items                *schema
	AdditionalProperties *schema
	Enum                 []any
}

func main() {
	lines := map[string]bool{}
	for _, file := range os.Args[1:] {
		text, err := os.ReadFile(file)
		if err != nil {
			log.Fatal(err)
		}
		for document := range strings.SplitSeq(string(text), "\n---\n") {
			var crd definition
			if err := yaml.Unmarshal([]byte(document), &crd); err != nil {
				log.Fatalf("%s: %v", file, err)
			}
			for _, version := range crd.Spec.Versions {
				if version.Served {
					path := fmt.Sprintf("%s/%s spec", crd.Spec.Group, crd.Spec.Names.Kind)
					collect(version.Schema.OpenAPIV3Schema.Properties["spec"], path, lines)
				}
			}
		}
	}
	fmt.Println(strings.Join(slices.Sorted(maps.Keys(lines)), "\n"))
}

// Adds path to lines, with the paths of all fields and enum values below it.
func collect(of schema, path string, lines map[string]bool) {
	if !strings.HasSuffix(path, "*") {
		lines[path] = true
	}
	for _, value := range of.Enum {
		lines[fmt.Sprintf("%s=%v", path, value)] = true
	}
	for name, field := range of.Properties {
		collect(field, path+"."+name, lines)
	}
	for _, item := range []*schema{of.Items, of.AdditionalProperties} {
		if item != nil {
			collect(*item, path+".*", lines)
		}
	}
}
