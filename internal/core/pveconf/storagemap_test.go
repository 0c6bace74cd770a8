package pveconf_test

import (
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func TestAStorageMapPrefersPairsToItsDefault(t *testing.T) {
	for text, want := range map[string]string{ // the targets of local, tank and other; then all that it names
		"":                      "local tank other / ",
		"1":                     "local tank other / ",
		"ssd":                   "ssd ssd ssd / ssd",
		"local:tank,tank:local": "tank local other / local tank",
		"ssd;local:tank":        "tank ssd ssd / ssd tank",
		"local:ssd, 1":          "ssd tank other / ssd",
	} {
		m, err := pveconf.ParseStorageMap(text)
		got := m.Target("local") + " " + m.Target("tank") + " " + m.Target("other") + " / " +
			strings.Join(m.Targets(), " ")
		if err != nil || got != want {
			t.Errorf("%q: got %q, %v, want %q", text, got, err, want)
		}
	}
}

func TestAnAmbiguousStorageMapIsRefused(t *testing.T) {
	for _, text := range []string{"local:", ":tank", "aa:bb:cc", "aa,bb", "1,aa", "aa:bb,aa:cc", "../x", "1:aa"} {
		if _, err := pveconf.ParseStorageMap(text); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%q: got %v", text, err)
		}
	}
}
