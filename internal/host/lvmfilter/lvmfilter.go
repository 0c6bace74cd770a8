// Package lvmfilter checks and sets the global_filter that hides guests' disks from the node's LVM. Without it, the
// node activates the volume groups inside zvols and mapped RBD images, which keeps those devices busy.
//
// It reads LVM's configuration files and runs no program. Start reading with [Read].
package lvmfilter

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
)

const (
	// LocalFile holds this machine's own settings, which override those of mainFile.
	LocalFile = "/etc/lvm/lvmlocal.conf"
	mainFile  = "/etc/lvm/lvm.conf"
	// Rules are the filter's entries.
	Rules = `"r|^/dev/zd|", "r|^/dev/rbd|"`
	// Section sets the filter when it is appended to LocalFile.
	Section = "\n# Added by `sauh init`: do not activate the volume groups inside guests' disks.\n" +
		"devices {\n\tglobal_filter = [ " + Rules + " ]\n}\n"
)

// State is what LVM's configuration does with guests' disks.
type State struct {
	Installed bool
	// File is the file whose global_filter is in effect, or "" if there is none.
	File string
	// Hidden is set if that filter rejects zvols and RBD devices.
	Hidden bool
}

// Read examines the configuration below root, which is "/" except in tests.
func Read(root string) (State, error) {
	var s State
	for _, file := range []string{mainFile, LocalFile} {
		text, err := os.ReadFile(filepath.Join(root, file))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return s, fmt.Errorf("read the LVM configuration: %w", err)
		}
		s.Installed = true
		if rules, ok := filterOf(string(text)); ok {
			s.File, s.Hidden = file, rejects(rules, "/dev/zd16") && rejects(rules, "/dev/rbd0")
		}
	}
	return s, nil
}

// token matches a comment, a string, a word or one other character.
var token = regexp.MustCompile(`#.*|"(?:[^"\\]|\\.)*"|'[^']*'|[\w/]+|\S`)

// filterOf returns the entries of the last global_filter, which is a list or a single string.
func filterOf(text string) (rules []string, found bool) {
	inValue := false
	for _, t := range token.FindAllString(text, -1) {
		switch {
		case t == "global_filter" || t == "devices/global_filter":
			rules, found, inValue = nil, true, true
		case !inValue || t[0] == '#' || t == "=" || t == "[" || t == ",":
		case len(t) > 1 && (t[0] == '"' || t[0] == '\''):
			rules = append(rules, t[1:len(t)-1])
		default:
			inValue = false
		}
	}
	return rules, found
}

// rejects applies the first matching rule. A rule is "a" or "r" and a regular expression between two delimiters.
func rejects(rules []string, device string) bool {
	for _, r := range rules {
		if len(r) < len("r||") {
			continue
		}
		if ok, _ := regexp.MatchString(r[2:len(r)-1], device); ok { // an invalid expression matches nothing
			return r[0] == 'r'
		}
	}
	return false
}
