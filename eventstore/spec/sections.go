package spec

import "reflect"

// WithoutEmptySections returns the configuration with its empty sections omitted.
func (c Configuration) WithoutEmptySections() Configuration {
	for _, section := range reflect.ValueOf(&c).Elem().Fields() {
		if section.Len() == 0 {
			section.SetZero()
		}
	}
	return c
}
