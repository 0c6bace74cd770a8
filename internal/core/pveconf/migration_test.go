package pveconf_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestDatacenterMigrationSettings(t *testing.T) {
	for text, want := range map[string]pveconf.DatacenterMigration{
		"":                    {},
		"keyboard: de\n":      {},
		"migration: secure\n": {},
		"migration: insecure,network=10.10.3.0/24\n":   {Insecure: true, Network: "10.10.3.0/24"},
		"migration: type=insecure\nbwlimit: move=5\n":  {Insecure: true},
		"bwlimit: default=100\n":                       {LimitKiB: 100},
		"bwlimit: default=100,migration=0,restore=1\n": {},
		"bwlimit: migration=300\n":                     {LimitKiB: 300},
		"convergence: postcopy\n":                      {Convergence: "postcopy"},
		"multipath: 1\n":                               {Multipath: true},
		"multipath: 0\n":                               {},
	} {
		d, err := pveconf.ParseDatacenter([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		got, err := d.Migration()
		if diff := cmp.Diff(want, got); err != nil || diff != "" {
			t.Errorf("%q: %v\n%s", text, err, diff)
		}
	}
	for text, want := range map[string]string{
		"migration: open\n":                  "invalid value type=open; use secure, insecure",
		"migration: secure,network=10.1.1\n": `invalid network "10.1.1"`,
		"convergence: hope\n":                "invalid value type=hope; use throttle, postcopy, none",
		"multipath: both\n":                  `"both" is not a boolean; use 1 or 0`,
		"bwlimit: migration=fast\n":          "invalid rate migration=fast; use a number in KiB/s",
	} {
		d, err := pveconf.ParseDatacenter([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := d.Migration(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
