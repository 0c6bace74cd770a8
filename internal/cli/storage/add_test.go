package storage

import (
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestTheSuggestedCommandOmitsOptionsThatAreOff(t *testing.T) {
	const base = "sauh storage add zfspool tank"
	for value, want := range map[string]string{"": base + " --sparse", "1": base + " --sparse", "0": base, "No": base} {
		s := pveconf.Section{Type: "zfspool", ID: "tank", Options: []pveconf.Option{{Key: "sparse", Value: value}}}
		if got := AddCommandLine(s); got != want {
			t.Errorf("sparse %s: got %q, want %q", value, got, want)
		}
	}
}
