// Package limits bounds input that several components accept: the shape of configuration files, and the part of an
// input that an error repeats. docs/reference/limits.md lists these and all other limits.
package limits

import (
	"bytes"
	"path"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Settings, storages and firewall names are searched linearly or compared in pairs. These limits keep that work below
// about a second, and are far above what a cluster needs.
const (
	// MaxSettings bounds one section. A guest with every option set has about 550.
	MaxSettings = 1000
	// MaxStorages bounds storage.cfg.
	MaxStorages = 500
	// MaxFirewallNames bounds the aliases, IP sets and security groups of one file together.
	MaxFirewallNames = 5000
	// MaxFileBytes bounds a file that is written to the configuration mount, and a firewall file.
	MaxFileBytes = 512 << 10
)

// rule bounds a count that is taken without parsing the file.
type rule struct {
	count  func(file []byte) int
	limit  int
	what   string
	remedy string
}

// CheckFile refuses a change that makes a configuration file exceed a limit. key is the file's key in the store (the
// cluster's etcd). A file that already exceeds a limit can be changed as long as that count does not grow. Errors:
// model.ErrInvalid.
func CheckFile(key string, old, next []byte) error {
	name, isFile := strings.CutPrefix(key, model.ConfigPrefix)
	if !isFile {
		return nil
	}
	for _, r := range rulesOf(name) {
		if n := r.count(next); n > r.limit && n > r.count(old) {
			return model.Errorf(model.ErrInvalid, "%s would have %d %s, over the limit of %d; %s",
				name, n, r.what, r.limit, r.remedy)
		}
	}
	return nil
}

func rulesOf(name string) []rule {
	settings := func(isHeader func(line []byte) bool) rule {
		count := func(file []byte) int { _, longest := sections(file, isHeader); return longest }
		return rule{count, MaxSettings, "settings in one section", "check that it is the right file"}
	}
	_, _, isGuest := model.ParseGuestConfigKey(model.ConfigPrefix + name)
	isNode, _ := path.Match("nodes/*/config", name) // the pattern is valid
	switch {
	case isGuest, isNode, name == "datacenter.cfg", name == "vzdump.conf":
		return []rule{settings(bracketed)}
	case name == "storage.cfg":
		count := func(file []byte) int { n, _ := sections(file, unindented); return n }
		return []rule{settings(unindented), {count, MaxStorages, "storages", "remove unused ones"}}
	case path.Dir(name) == "ha" && path.Ext(name) == ".cfg",
		slices.Contains([]string{"replication.cfg", "jobs.cfg", "domains.cfg", "notifications.cfg"}, name),
		name == "images.cfg", name == "priv/notifications.cfg", name == "priv/realm/openid.cfg":
		return []rule{settings(unindented)}
	case path.Ext(name) == ".fw":
		kib := func(file []byte) int { return (len(file) + 1023) >> 10 }
		return []rule{
			{kib, MaxFileBytes >> 10, "KiB", "remove rules or addresses, or shorten comments"},
			{firewallNames, MaxFirewallNames, "aliases, IP sets and security groups", "remove unused ones"},
		}
	}
	return nil
}

func bracketed(line []byte) bool  { return line[0] == '[' }
func unindented(line []byte) bool { return line[0] != ' ' && line[0] != '\t' }

func isBlankOrComment(line []byte) bool {
	line = bytes.TrimSpace(line)
	return len(line) == 0 || line[0] == '#'
}

// sections counts the headers of a file, and the settings of its longest section.
func sections(file []byte, isHeader func(line []byte) bool) (headers, longest int) {
	settings := 0
	for line := range bytes.Lines(file) {
		switch {
		case isBlankOrComment(line):
		case isHeader(line):
			headers, settings = headers+1, 0
		default:
			settings++
			longest = max(longest, settings)
		}
	}
	return headers, longest
}

func firewallNames(file []byte) (n int) {
	inAliases := false
	for line := range bytes.Lines(file) {
		header, isHeader := bytes.CutPrefix(bytes.TrimSpace(line), []byte("["))
		if isHeader {
			header = bytes.ToLower(bytes.TrimSpace(header))
			inAliases = bytes.HasPrefix(header, []byte("aliases"))
			if bytes.HasPrefix(header, []byte("ipset")) || bytes.HasPrefix(header, []byte("group")) {
				n++
			}
		} else if inAliases && !isBlankOrComment(line) {
			n++
		}
	}
	return n
}
