package acmeconf

import (
	"cmp"
	"encoding/base64"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// The APIs of a plugin of the type dns, besides those of [Providers].
const (
	// NSUpdate sends RFC 2136 updates. Its name and settings are those of Proxmox VE.
	NSUpdate = "nsupdate"
	// Hook runs a program.
	Hook = "hook"
)

// Plugin is a section of [PluginsFile].
type Plugin struct {
	ID string
	// API is "" for the type standalone.
	API      string
	Data     map[string]string
	Delay    time.Duration
	Nodes    []string // nil means all
	Disabled bool
}

var setting = regexp.MustCompile(`^(?:export +)?([A-Za-z_]\w*)=(.*)$`)

// ParsePlugin validates a section.
func ParsePlugin(s pveconf.Section) (Plugin, error) {
	get := func(key string) string { value, _ := s.Get(key); return value }
	disable, has := s.Get("disable")
	p := Plugin{ID: s.ID, API: get("api"), Nodes: pveconf.SplitList(get("nodes")), Disabled: has && disable != "0"}
	if s.Type == Standalone && p.API == "" && get("data") == "" {
		return p, nil
	}
	if s.Type != "dns" {
		return p, model.Invalidf("type", "use the type dns, or standalone without api and data")
	}
	provider, isProvider := providerOf(p.API)
	if p.API != NSUpdate && p.API != Hook && !isProvider {
		return p, unsupportedAPI(p.API)
	}
	seconds, err := strconv.Atoi(cmp.Or(get("validation-delay"), "30"))
	if err != nil || seconds < 0 || seconds > 172800 {
		return p, model.Invalidf("validation-delay", "use a number of seconds from 0 to 172800")
	}
	p.Delay = time.Duration(seconds) * time.Second
	if p.Data, err = parseData(get("data")); err != nil {
		return p, err
	}
	if isProvider {
		return p, provider.check(p.Data)
	}
	if p.API == Hook && !path.IsAbs(p.Data["HOOK"]) {
		return p, model.Invalidf("data", "add a line HOOK=/path/of/the/program")
	}
	if p.API == NSUpdate {
		return p, checkNSUpdate(p.Data)
	}
	return p, nil
}

func parseData(encoded string) (map[string]string, error) {
	text, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		return nil, model.Invalidf("data", "must be lines of the form NAME=VALUE, encoded in base64")
	}
	data := map[string]string{}
	for i, line := range strings.Split(strings.TrimPrefix(string(text), "\ufeff"), "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		m := setting.FindStringSubmatch(line)
		if m == nil || strings.Contains(line, "\x00") {
			return nil, model.Invalidf("data", "line %d is not of the form NAME=VALUE", i+1)
		}
		if v := m[2]; len(v) >= 2 && v[0] == v[len(v)-1] && strings.ContainsRune(`"'`, rune(v[0])) {
			m[2] = v[1 : len(v)-1]
		}
		data[m[1]] = m[2]
	}
	return data, nil
}

// NSUpdateKeys lists the settings of [NSUpdate].
func NSUpdateKeys() []string {
	return []string{"NSUPDATE_SERVER", "NSUPDATE_SERVER_PORT", "NSUPDATE_ZONE", "NSUPDATE_KEY", "NSUPDATE_TSIG"}
}

func checkNSUpdate(data map[string]string) error {
	for key := range data {
		if !slices.Contains(NSUpdateKeys(), key) {
			return model.Invalidf("data", "has a setting other than %s", strings.Join(NSUpdateKeys(), ", "))
		}
	}
	_, portErr := strconv.ParseUint(cmp.Or(data["NSUPDATE_SERVER_PORT"], "53"), 10, 16)
	file, inline := data["NSUPDATE_KEY"], data["NSUPDATE_TSIG"]
	switch {
	case data["NSUPDATE_SERVER"] == "":
		return model.Invalidf("data", "add a line NSUPDATE_SERVER=HOST with the zone's primary name server")
	case portErr != nil:
		return model.Invalidf("data", "NSUPDATE_SERVER_PORT must be a port number")
	case (file == "") == (inline == "") || file != "" && !path.IsAbs(file):
		return model.Invalidf("data",
			"add either NSUPDATE_TSIG=ALGORITHM:NAME:SECRET or NSUPDATE_KEY=/path/of/a/key/file")
	case inline != "":
		_, err := ParseTSIG(inline)
		return err
	}
	return nil
}

// Server returns the address of an [NSUpdate] plugin's name server.
func (p Plugin) Server() string {
	return model.HostPort(p.Data["NSUPDATE_SERVER"], cmp.Or(p.Data["NSUPDATE_SERVER_PORT"], "53"))
}

// TSIG is a key that signs DNS updates. Secret is in base64.
type TSIG struct{ Algorithm, Name, Secret string }

var keyFile = regexp.MustCompile(
	`(?m)^\s*key\s+"?([^"\s{]+)"?\s*\{\s*algorithm\s+"?([\w-]+)"?\s*;\s*secret\s+"([^"]+)"`,
)

// ParseTSIG reads ALGORITHM:NAME:SECRET, or the file that tsig-keygen writes.
func ParseTSIG(text string) (TSIG, error) {
	parts := strings.Split(text, ":")
	if m := keyFile.FindStringSubmatch(text); m != nil {
		parts = []string{m[2], m[1], m[3]}
	}
	if len(parts) == 3 {
		key := TSIG{strings.ToLower(parts[0]), strings.ToLower(parts[1]), parts[2]}
		_, err := base64.StdEncoding.DecodeString(key.Secret)
		known := strings.Fields("hmac-sha1 hmac-sha224 hmac-sha256 hmac-sha384 hmac-sha512")
		if err == nil && key.Name != "" && key.Secret != "" && slices.Contains(known, key.Algorithm) {
			return key, nil
		}
	}
	return TSIG{}, model.Invalidf("data", "invalid TSIG key; use hmac-sha256:NAME:SECRET, or a file from tsig-keygen")
}

// Ignored lists the plugins that cannot be used, or that have settings without effect.
func Ignored(text []byte) (out []pveconf.Loss) {
	f, err := pveconf.ParseSections(text)
	if err != nil {
		return []pveconf.Loss{{What: "the file", Why: "it has a syntax error"}}
	}
	for _, s := range f.Sections {
		p, err := ParsePlugin(s)
		if err != nil {
			out = append(out, pveconf.Loss{What: s.Type + " " + s.ID, Why: err.Error()})
		} else if provider, ok := providerOf(p.API); ok && provider.unread(p.Data) > 0 {
			out = append(out, pveconf.Loss{
				What: "a setting of dns " + s.ID, Why: "Sauh reads only " + strings.Join(provider.Keys(), ", "),
			})
		}
	}
	return out
}
