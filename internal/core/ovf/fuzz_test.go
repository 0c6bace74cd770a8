package ovf_test

import (
	"path/filepath"
	"strings"
	"testing"
	"unicode"

	"sauh.dev/sauh/internal/core/ovf"
	"sauh.dev/sauh/internal/core/pveconf"
)

// FuzzParse checks that every accepted descriptor gives a valid guest whose files are beside the descriptor.
func FuzzParse(f *testing.F) {
	for _, name := range []string{"vmware", "virtualbox", "cloudimage"} {
		f.Add([]byte(descriptor(f, name)))
	}
	f.Add(
		[]byte(machine(`id="36"`, controller("a", 6, "lsilogic", 0), disk("a", 1), item(4, "VirtualQuantity", 64),
			item(15))),
	)
	f.Fuzz(func(t *testing.T, text []byte) {
		if m, err := ovf.Parse(text); err == nil {
			checkMachine(t, m)
		}
	})
}

func checkMachine(t *testing.T, m *ovf.Machine) {
	t.Helper()
	taken := map[string]bool{}
	set := func(key, value string) {
		if err := new(pveconf.Guest).Set(key, value); err != nil || taken[key] {
			t.Errorf("%s: %q: used twice: %t, error: %v", key, value, taken[key], err)
		}
		taken[key] = true
	}
	for key, value := range m.Settings {
		set(key, value)
	}
	for _, d := range m.Disks {
		set(d.Key, "nas:1")
		if d.File == "" && d.Size <= 0 ||
			d.File != "" && (!filepath.IsLocal(d.File) || filepath.Base(d.File) != d.File) {
			t.Errorf("disk %+v", d)
		}
	}
	for _, nic := range m.NICs {
		if _, err := pveconf.ParseNet("net0", nic.Model); err != nil {
			t.Error(err)
		}
	}
	for _, w := range m.Warnings {
		if w.Message == "" || len(w.Message) > 8<<10 || strings.ContainsFunc(w.Message, unicode.IsControl) {
			t.Errorf("warning %+v", w)
		}
	}
}
