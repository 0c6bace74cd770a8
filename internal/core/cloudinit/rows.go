package cloudinit

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/crypt"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Hidden is shown instead of a password.
const Hidden = "**********"

// IsKey reports whether a configuration key is passed to cloud-init.
func IsKey(key string) bool {
	family, _, indexed := pveconf.SplitIndex(key)
	return indexed && family == "ipconfig" ||
		slices.Contains(
			strings.Fields("cicustom cipassword citype ciupgrade ciuser name nameserver searchdomain sshkeys"), key,
		)
}

// Settings returns the configuration values from which a drive is generated. The password is replaced by its digest.
func Settings(conf *pveconf.Guest) map[string]string {
	settings := map[string]string{}
	for _, key := range conf.Keys() {
		if !IsKey(key) {
			continue
		}
		settings[key], _ = conf.Get(key)
		if key == "cipassword" {
			sum := sha256.Sum256([]byte(settings[key]))
			settings[key] = hex.EncodeToString(sum[:])
		}
	}
	return settings
}

// Row compares one key's value in the guest's drive with its value at the next regeneration.
type Row struct {
	Key string
	// Value is the value in the drive, or "" if the key was unset when the drive was generated.
	Value string
	// Pending is the new value, "" if it is the same.
	Pending string
	// Delete means that the key was removed but is still in the drive.
	Delete bool
}

// Rows compares a configuration with the Settings that a running guest started with. applied is nil for a stopped
// guest, whose drive is regenerated at the start. Passwords are hidden.
func Rows(conf *pveconf.Guest, applied map[string]string) []Row {
	now := Settings(conf)
	if applied == nil {
		applied = now
	}
	keys := conf.Keys()
	for key := range applied {
		if !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	var rows []Row
	for _, key := range keys {
		value, has := now[key]
		old, had := applied[key]
		if !has && !had {
			continue // not a cloud-init key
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

// Dump returns one of the files for display, without the password. The password line is commented out in user-data and
// omitted from Windows metadata, so that a cicustom file based on the output does not set the placeholder as the
// password.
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
