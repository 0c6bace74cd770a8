package cloudinit

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/crypt"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Hidden is shown in the place of a password.
const Hidden = "**********"

// IsKey reports whether a key of a guest's configuration is told to cloud-init.
func IsKey(key string) bool {
	family, _, indexed := pveconf.SplitIndex(key)
	return indexed && family == "ipconfig" ||
		slices.Contains(strings.Fields("cicustom cipassword citype ciupgrade ciuser name nameserver searchdomain sshkeys"), key)
}

// Told are the keys that a drive is made from, with their values. It says of a password only which one it is.
func Told(conf *pveconf.Guest) map[string]string {
	told := map[string]string{}
	for _, key := range conf.Keys() {
		if !IsKey(key) {
			continue
		}
		told[key], _ = conf.Get(key)
		if key == "cipassword" {
			sum := sha256.Sum256([]byte(told[key]))
			told[key] = hex.EncodeToString(sum[:])
		}
	}
	return told
}

// Row is one key: what the guest's drive says, and what it will say when it is made anew.
type Row struct {
	Key string
	// Value is in the drive, "" if the key was not there when that was made.
	Value string
	// Pending is the new value, "" if it is the same.
	Pending string
	// Delete: the key is gone, and the drive still has it.
	Delete bool
}

// Rows compares a configuration with what a guest that runs was told; told is nil for one that does not run, whose drive is made when it
// starts. Passwords are hidden.
func Rows(conf *pveconf.Guest, told map[string]string) []Row {
	now := Told(conf)
	if told == nil {
		told = now
	}
	keys := conf.Keys()
	for key := range told {
		if !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	var rows []Row
	for _, key := range keys {
		value, has := now[key]
		old, had := told[key]
		if !has && !had {
			continue // none of cloud-init's
		}
		r := Row{Key: key, Value: hide(key, old), Delete: !has}
		if has && old != value {
			r.Pending = hide(key, value)
		}
		rows = append(rows, r)
	}
	return rows
}

func hide(key, value string) string {
	if key == "cipassword" && value != "" {
		return Hidden
	}
	return value
}

// Dump is one of the texts, for a person, without the password. In user-data its line is a comment, and in Windows's meta-data there is none, so that
// who makes a file for cicustom from it gives the guest no password that anybody can read here.
func (g Guest) Dump(kind string) string {
	user := g.UserData()
	switch kind {
	case "network":
		return g.Network()
	case "meta":
		hashed := crypt.IsHash(g.ci.Password)
		g.ci.Password = ""
		if !hashed { // the drive's instance ID would let the reader test guesses, which a hash's secret salt prevents
			user = g.UserData()
		}
		return g.meta(user, g.identifyingNetwork())
	}
	var b strings.Builder
	for line := range strings.Lines(user) {
		if strings.HasPrefix(line, "password: ") {
			line = "# password: " + Hidden + "\n"
		}
		b.WriteString(line)
	}
	return b.String()
}
