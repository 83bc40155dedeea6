package spec

import "reflect"

// WithoutEmptySections returns the configuration as if it did not mention the kinds of which it lists nothing.
func (c Configuration) WithoutEmptySections() Configuration {
	for _, section := range reflect.ValueOf(&c).Elem().Fields() {
		if section.Len() == 0 {
			section.SetZero()
		}
	}
	return c
}
