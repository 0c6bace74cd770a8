package netconf

import (
	"strings"

	"github.com/rogpeppe/go-internal/diff"
)

// Diff returns a unified diff of the main files, or "" if they are equal.
func Diff(current, staged *Config) string {
	text := diff.Diff("/etc/network/interfaces", []byte(current.String()),
		"/etc/network/interfaces.new", []byte(staged.String()))
	_, hunks, _ := strings.Cut(string(text), "\n") // the first line imitates a command
	return hunks
}
