package rest

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
)

// Limits that keep the response header small enough for proxies.
const maxWarnings, maxWarningLength = 10, 300

// Warn adds a warning to the response of a successful request, such as a setting that has no effect. The CLI prints it.
func (c *Call) Warn(format string, args ...any) {
	c.warnings = append(c.warnings, fmt.Sprintf(format, args...))
}

// Warnings returns the warnings so far.
func (c *Call) Warnings() []string { return slices.Clone(c.warnings) }

func (c *Call) sendWarnings(h http.Header) {
	for i, text := range c.warnings {
		if i == maxWarnings {
			h.Add(api.WarningHeader, fmt.Sprintf("%d more warnings; run 'sauh doctor' to list them", len(c.warnings)-i))
			return
		}
		text = url.PathEscape(fmt.Sprintf("%.*s", maxWarningLength, text))
		h.Add(api.WarningHeader, strings.ReplaceAll(text, "%20", " "))
	}
}
