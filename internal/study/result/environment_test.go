package result

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/study/journal"
)

func TestResumedStudyRecordsEarlierSoftwareVersions(t *testing.T) {
	with := func(qemu, commit string) Environment {
		return Environment{Host: journal.Host{Commit: commit}, Nodes: []Node{{Sauh: "0.2.0", QEMU: qemu, Accel: "tcg"}}}
	}
	for name, tt := range map[string]struct {
		previous Environment
		want     string
	}{
		"first part":   {Environment{}, ""},
		"same":         {with("10.0.2", "abc"), ""},
		"other QEMU":   {with("7.2.0", "abc"), "Sauh 0.2.0, QEMU 7.2.0, tcg"},
		"other commit": {with("10.0.2", "abc-dirty"), "Sauh 0.2.0, QEMU 10.0.2, tcg (abc-dirty)"},
	} {
		if got := strings.Join(with("10.0.2", "abc").WithHistory(tt.previous).Earlier, "|"); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
