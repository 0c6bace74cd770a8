package command

import (
	"errors"
	"net/http"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/schema"
)

// RejectedParams returns the sorted names of the parameters that the API rejected with one of the given reasons.
func RejectedParams(err error, words ...string) (names []string) {
	var refused *client.Error
	if !errors.As(err, &refused) || refused.Status != http.StatusBadRequest {
		return nil
	}
	for name, why := range refused.Errors {
		if slices.ContainsFunc(words, func(w string) bool { return strings.Contains(why, w) }) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// ReasonUndefined and ReasonUnsupported are the reasons with which the API rejects an unknown parameter and one that
// only Proxmox VE supports.
const (
	ReasonUndefined   = "not defined in schema"
	ReasonUnsupported = "does not support this parameter"
)

// SimilarParams returns the parameters of a method that are close to an unknown name, each with a prefix.
func SimilarParams(m *schema.Method, name, prefix string) []string {
	if m == nil || m.Param(name) != nil {
		return nil
	}
	number := name[len(strings.TrimRight(name, "0123456789")):]
	var all []string
	for _, p := range m.Params {
		all = append(all, strings.Replace(p.Name, "[n]", number, 1))
	}
	return similarNames(all, name, prefix)
}

// PathSegments splits an API path into its segments.
func PathSegments(path string) []string {
	return strings.FieldsFunc(path, func(c rune) bool { return c == '/' })
}
