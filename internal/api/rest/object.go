package rest

import (
	"strconv"
	"strings"
)

// SectionObject converts the values of a configuration section to an object. The named keys become numbers.
func SectionObject(values map[string]string, numbers ...string) Object {
	o := Object{}
	for k, v := range values {
		o[k] = v
		for _, n := range numbers {
			if n == k {
				o[k] = NumberOf(v)
			}
		}
	}
	return o
}

// NumberOf converts an integer or a Proxmox VE boolean to a number, and returns other values unchanged. An empty value
// is true.
func NumberOf(v string) any {
	switch strings.ToLower(v) {
	case "", "yes", "on", "true":
		return 1
	case "no", "off", "false":
		return 0
	}
	if n, err := strconv.Atoi(v); err == nil {
		return n
	}
	return v
}

// JoinList joins a list with commas.
func JoinList(list []string) string { return strings.Join(list, ",") }

// SetNonEmpty sets a key unless the value is empty: clients treat any key that is present as set.
func SetNonEmpty(o Object, key, value string) {
	if value != "" {
		o[key] = value
	}
}

// Object is a JSON object.
type Object = map[string]any

// Bit returns 1 for true and 0 for false, which is how the Proxmox VE API encodes booleans.
func Bit(b bool) int {
	if b {
		return 1
	}
	return 0
}

// OrEmpty replaces a nil slice with an empty one, so that it is encoded as [].
func OrEmpty[T any](list []T, err error) (any, error) {
	if list == nil {
		list = []T{}
	}
	return list, err
}
