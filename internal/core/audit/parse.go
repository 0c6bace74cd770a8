package audit

import (
	"cmp"
	"encoding/json"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// policy says when a setting's value is shown.
type policy int

const (
	byKey  policy = iota // if the key is on the allow list
	always               // the format of the file admits no secret there
	never
)

// The keys of lines that have none.
const (
	commentKey = "comment"
	otherKey   = "text" // a line that is not understood, or the content of a file of unknown format
	ruleKey    = "rule"
)

type setting struct {
	key, value string
	policy     policy
}

// document is a file as a list of settings for each section. Those before the first header are in the section "".
//
// The parsers here are not those that the cluster uses: they accept any text, and keep what they do not understand as a
// hidden setting, so that no change goes unnoticed.
type document struct {
	headers  []string
	settings map[string][]setting
	current  string
}

func (d *document) open(header string) {
	if d.settings == nil {
		d.settings = map[string][]setting{}
	}
	if _, known := d.settings[header]; !known {
		d.headers, d.settings[header] = append(d.headers, header), nil
	}
	d.current = header
}

func (d *document) add(key, value string, p policy) {
	if d.open(d.current); value != "" {
		d.settings[d.current] = append(d.settings[d.current], setting{key, value, p})
	}
}

// addList adds each element of a comma-separated list, so that a change names only the elements that differ.
func (d *document) addList(key, list string) {
	for element := range strings.SplitSeq(list, ",") {
		d.add(key, element, always)
	}
}

var (
	keyName       = regexp.MustCompile(`^[a-z][a-zA-Z0-9_.-]{0,63}$`)
	bracketHeader = regexp.MustCompile(`^\[[\w :.-]{1,140}\]$`)
	sectionHeader = regexp.MustCompile(`^([a-z][a-z0-9_-]{0,31}):\s*([\w.:/-]{1,140})$`)
	userName      = regexp.MustCompile(`^[^\s:]{1,200}$`)
)

// addOption adds a line with a key and a value.
func (d *document) addOption(line, separator string, p policy) {
	key, value, found := strings.Cut(line, separator)
	key = strings.ReplaceAll(strings.TrimSpace(key), " ", "_")
	if value = strings.TrimSpace(value); !keyName.MatchString(key) || (!found || value == "") && !Allowed(key) {
		d.add(otherKey, line, never)
		return
	}
	if separator == " " { // in a section, a flag needs no value
		value = cmp.Or(value, "1")
	}
	d.add(key, cmp.Or(value, `""`), p)
}

// eachLine passes the lines that are neither blank nor comments to parse.
func (d *document) eachLine(text string, parse func(line string, indented bool)) {
	for raw := range strings.Lines(text) {
		switch line := strings.TrimSpace(raw); {
		case strings.HasPrefix(line, "#"):
			d.add(commentKey, line, never)
		case line != "":
			parse(line, raw[0] == ' ' || raw[0] == '\t')
		}
	}
}

// FileOf returns the name under which changes of a key in the store are recorded. ok is false for keys that hold state.
func FileOf(key string) (file string, ok bool) {
	if file, ok = strings.CutPrefix(key, model.ConfigPrefix); ok {
		// The ticket keys change by themselves, and the identities follow user.cfg.
		return file, file != "priv/authkey.key" && file != "user-identities.cfg"
	}
	return key, recordFields(key) != nil
}

// recordFields lists the settings in a JSON record that also holds state.
func recordFields(key string) []string {
	switch {
	case strings.HasPrefix(key, model.NodePrefix):
		return []string{"mgmt", "cluster", "rack", "site", "witness"}
	case strings.HasPrefix(key, sdn.ForwardPrefix):
		return []string{"vmid", "guest_port", "source"}
	case key == floating.ConfigKey:
		return []string{"address", "name"}
	}
	return nil
}

func matches(file string, patterns string) bool {
	return slices.ContainsFunc(strings.Fields(patterns), func(pattern string) bool {
		ok, _ := path.Match(pattern, file) // the patterns are valid
		return ok
	})
}

// parse reads the value of a key for which [FileOf] is true. nil is a key that does not exist.
func parse(key string, data []byte) (d document) {
	if data == nil {
		return d
	}
	file, isFile := strings.CutPrefix(key, model.ConfigPrefix)
	_, _, isGuest := model.ParseGuestConfigKey(key)
	switch text := string(data); {
	case !isFile:
		d.parseRecord(data, recordFields(key))
	case isGuest:
		d.parseBracketed(text, ":", guestKeys)
	case matches(file, "datacenter.cfg vzdump.conf nodes/*/config"):
		d.parseBracketed(text, ":", guestKeys+storageKeys+clusterKeys+backupKeys)
	case file == "ceph.conf":
		d.parseBracketed(text, "=", cephKeys)
	case matches(file, "storage.cfg replication.cfg jobs.cfg domains.cfg notifications.cfg images.cfg pools.cfg "+
		"ha/resources.cfg ha/rules.cfg ha/groups.cfg ha/fence.cfg sdn/zones.cfg sdn/vnets.cfg sdn/subnets.cfg"):
		d.parseSections(text, byKey)
	case matches(file, "priv/notifications.cfg priv/acme/plugins.cfg priv/realm/openid.cfg"):
		d.parseSections(text, never)
	case isFirewall(file):
		d.parseFirewall(text)
	case file == "user.cfg":
		d.eachLine(text, func(line string, _ bool) { d.parseUserLine(line) })
	case file == "priv/shadow.cfg":
		d.parseHashes(text, ":", "user", "password")
	case file == "priv/token.cfg":
		d.parseHashes(text, " ", "token", "secret")
	default:
		d.add(otherKey, text, never)
	}
	return d
}

func isFirewall(file string) bool {
	return matches(file, "firewall/cluster.fw nodes/*/host.fw") || firewallGuest(file) != 0
}

func firewallGuest(file string) model.VMID {
	id, err := model.ParseVMID(strings.TrimSuffix(path.Base(file), ".fw"))
	if err != nil || file != "firewall/"+id.String()+".fw" {
		return 0
	}
	return id
}

func (d *document) parseRecord(data []byte, fields []string) {
	var record map[string]json.RawMessage
	_ = json.Unmarshal(data, &record) // an invalid record has no settings
	d.open("")
	for _, field := range fields {
		d.add(field, strings.Trim(string(record[field]), `"`), always)
	}
}

// parseBracketed shows only the keys in allowed, because these files keep lines that Sauh does not use.
func (d *document) parseBracketed(text, separator, allowed string) {
	d.open("")
	d.eachLine(text, func(line string, _ bool) {
		switch key, _, _ := strings.Cut(line, separator); {
		case bracketHeader.MatchString(line):
			d.open(line)
		case inList(allowed, strings.ReplaceAll(strings.TrimSpace(key), " ", "_")):
			d.addOption(line, separator, byKey)
		default:
			d.addOption(line, separator, never)
		}
	})
}

func (d *document) parseSections(text string, p policy) {
	d.eachLine(text, func(line string, indented bool) {
		if indented {
			d.addOption(strings.Replace(line, "\t", " ", 1), " ", p)
		} else if m := sectionHeader.FindStringSubmatch(line); m != nil {
			d.open(m[1] + ": " + m[2])
		} else {
			d.open("")
			d.add(otherKey, line, never)
		}
	})
}

// parseFirewall shows whole lines, because a firewall file is validated, and has free text only after a "#".
func (d *document) parseFirewall(text string) {
	d.eachLine(text, func(line string, _ bool) {
		line, comment, _ := strings.Cut(line, "#")
		switch line = strings.TrimSpace(line); {
		case bracketHeader.MatchString(line):
			d.open(line)
		case strings.EqualFold(d.current, "[OPTIONS]"):
			d.addOption(line, ":", always)
		case matches(strings.ToLower(d.current), `\[rules] \[group*`):
			d.add(ruleKey, line, always)
		case matches(strings.ToLower(d.current), `\[aliases] \[ipset*`):
			d.add("entry", line, always)
		default:
			d.add(otherKey, line, never)
		}
		d.add(commentKey, comment, never)
	})
}

func (d *document) parseUserLine(line string) {
	f := strings.Split(line, ":")
	if f[0] == "acl" && len(f) >= 5 {
		d.open("acl: " + f[2])
		for subject := range strings.SplitSeq(f[3], ",") {
			d.add(subject, f[4]+map[string]string{"0": " (not propagated)"}[f[1]], always)
		}
		return
	}
	fields := strings.Fields(map[string]string{
		"user": "enable expire firstname lastname email comment keys", "token": "expire privsep comment",
		"group": "users comment", "pool": "comment vms storage", "role": "privs",
	}[f[0]])
	if len(fields) == 0 || len(f) < 2 || !userName.MatchString(f[1]) {
		d.open("")
		d.add(otherKey, line, never)
		return
	}
	d.open(f[0] + ": " + f[1])
	for i, value := range f[2:] {
		switch {
		case i >= len(fields):
			d.add(otherKey, value, never)
		case slices.Contains([]string{"users", "vms", "storage", "privs"}, fields[i]):
			d.addList(fields[i], value)
		default:
			d.add(fields[i], value, byKey)
		}
	}
}

// parseHashes reads a file with a name and a hash on each line.
func (d *document) parseHashes(text, separator, kind, key string) {
	d.eachLine(text, func(line string, _ bool) {
		if name, hash, _ := strings.Cut(line, separator); hash != "" && userName.MatchString(name) {
			d.open(kind + ": " + name)
			d.add(key, strings.Trim(hash, separator), never)
		} else {
			d.open("")
			d.add(otherKey, line, never)
		}
	})
}

// parseResponse reads the settings in a response of the API. Its field "data" is the hosts file.
func parseResponse(fields map[string]any) (d document) {
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		value, isText := fields[key].(string)
		if !isText {
			encoded, _ := json.Marshal(fields[key]) // it was decoded from JSON
			value = string(encoded)
		}
		switch {
		case key == "data":
			d.eachLine(value, func(line string, _ bool) {
				line, comment, _ := strings.Cut(line, "#")
				d.add("entry", strings.Join(strings.Fields(line), " "), always)
				d.add(commentKey, comment, never)
			})
		case Allowed(key) && key != "localtime": // that is the clock
			d.add(key, value, byKey)
		}
	}
	return d
}

// Redact returns the settings of a configuration file with [Hidden] for each value that is not allowed.
func Redact(key string, data []byte) string {
	var b strings.Builder
	d := parse(key, data)
	for _, header := range d.headers {
		indent, separator := "", ": "
		if header != "" {
			b.WriteString("\n" + header + "\n")
		}
		if header != "" && header[0] != '[' {
			indent, separator = "\t", " "
		}
		for _, s := range d.settings[header] {
			b.WriteString(indent + s.key + separator + s.shown() + "\n")
		}
	}
	return strings.TrimPrefix(b.String(), "\n")
}
