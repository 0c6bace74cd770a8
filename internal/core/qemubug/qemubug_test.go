package qemubug

import (
	"strings"
	"testing"
)

func TestOnlyVersionsWithTheQCOW2FixesAreSupported(t *testing.T) {
	const upgrade, replace = "upgrade the node to Debian 13", "Debian 13's own QEMU"
	for text, remedy := range map[string]string{
		"": upgrade, "11": upgrade, "7.2.22": upgrade, "9.2.12": upgrade, "10.0.10": upgrade,
		"10.1.11": replace, "10.2.2": replace, "11.0.3": replace,
		"10.0.11": "", "10.0.13": "", "11.1.0": "", "12.0.0": "",
	} {
		err := Parse(text).Check()
		if (err == nil) != (remedy == "") || err != nil && !strings.Contains(err.Error(), remedy) {
			t.Errorf("QEMU %q: got %v, want the remedy %q", text, err, remedy)
		}
	}
}
