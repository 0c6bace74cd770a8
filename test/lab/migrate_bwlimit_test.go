//go:build room

package labtest

import (
	"strings"
	"testing"
	"time"
)

// The bandwidth limit is enforced on the connections of a confined QEMU, which only a lab has.
func TestAMigrationKeepsToTheDatacentersBandwidthLimit(t *testing.T) {
	r := open(t)
	g := r.Guest(101).On("n1")
	const limit = 4 << 20
	r.Must("n1", "config set bwlimit=migration=4096")
	defer r.Must("n1", "config set --delete bwlimit")
	for _, flags := range []string{"--to n2", "--to n3 --migration-type insecure --channels 2 --compression zstd"} {
		a := r.Must("n1", "vm migrate 101 --online "+flags)
		t.Log(a.out, a.err)
		if strings.Contains(a.out+a.err, "WARN") {
			t.Errorf("the migration warned: %s", a)
		}
		// The probe guest's memory is larger than this, also when it is compressed.
		if least := 16 << 20 * time.Second / limit; a.took < least {
			t.Errorf("%s: the migration took %s, less than the %s that the limit allows", flags, a.took, least)
		}
		g.MustAnswer(patience)
	}
}
