package vzdump_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

func TestParseRetention(t *testing.T) {
	for text, want := range map[string]string{
		"":                           "keep-all=1",
		"keep-all=0":                 "keep-all=1",
		"keep-last=0":                "keep-all=1",
		"keep-all=yes,keep-daily=0":  "keep-all=1",
		"keep-all=0,keep-daily=2":    "keep-daily=2",
		"keep-yearly=1, keep-last=3": "keep-last=3,keep-yearly=1",
	} {
		if got, err := vzdump.ParseRetention(text); err != nil || got.String() != want {
			t.Errorf("%q: got %s, %v; want %s", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		"keep-all=1,keep-last=1":  "cannot be set together",
		"keep-last=1,keep-last=2": "twice",
		"keep-last=-1":            "use a number",
		"keep-last":               "use a number",
		"keep-last=99999999999":   "use a number",
		"keep-all=maybe":          "keep-all=1 or keep-all=0",
		"keep-all":                "is not valid",
		"keep-days=1":             "keep-daily",
		"3":                       "is not valid",
	} {
		_, err := vzdump.ParseRetention(text)
		testutil.WantErrorWith(t, err, model.ErrInvalid, want)
	}
}

func TestRetentionMarksAsProxmoxVEDoes(t *testing.T) {
	zone := time.FixedZone("", 2*3600)
	// A backup is written as its expected mark (+ keep, - remove, ! protected) and its time in zone,
	// followed by x if it is corrupt.
	for _, c := range []struct{ name, retention, backups string }{
		{"all", "keep-all=1", "+2026-01-01T10 !2026-01-02T10 +2026-01-03T10"},
		{"last", "keep-last=2", "-2026-01-01T10 +2026-01-02T10 +2026-01-03T10"},
		{"protected backups do not count", "keep-last=1", "-2026-01-01T10 +2026-01-02T10 !2026-01-03T10"},
		{"protected backups do not cover their day", "keep-daily=1", "-2026-01-01T10 +2026-01-02T10 !2026-01-02T11"},
		{
			"corrupt backups displace no others", "keep-last=1",
			"-2026-01-01T10 +2026-01-02T10 -2026-01-03T10x +2026-01-04T10x",
		},
		{"hours", "keep-hourly=2", "-2026-01-01T09 +2026-01-01T10 +2026-01-02T10"},
		{
			"days without backups do not count", "keep-daily=2",
			"-2026-01-01T10 -2026-01-05T09 +2026-01-05T10 +2026-03-01T10",
		},
		{"days are local", "keep-daily=2", "+2026-01-01T23 +2026-01-02T01"},
		{"covered days", "keep-last=1,keep-daily=1", "-2026-01-01T10 +2026-01-02T10 -2026-01-03T09 +2026-01-03T10"},
		{"weeks begin on Monday", "keep-weekly=2", "-2026-01-10T10 +2026-01-11T10 +2026-01-12T10"},
		{"a week spans two years", "keep-weekly=2", "+2025-12-28T10 -2025-12-29T10 +2026-01-04T10"},
		{"months", "keep-monthly=2", "-2024-01-31T10 -2025-01-01T10 +2025-01-31T10 +2026-01-01T10"},
		{"years", "keep-yearly=2", "-2024-06-01T10 +2025-12-31T23 +2026-01-01T00"},
		{
			"a backup pruned by the weekly rule is not kept as monthly", "keep-weekly=1,keep-monthly=1",
			"+2026-03-27T10 -2026-03-31T10 +2026-04-01T10",
		},
	} {
		var backups []vzdump.Candidate
		var want []vzdump.Mark
		for b := range strings.FieldsSeq(c.backups) {
			b, corrupt := strings.CutSuffix(b, "x")
			at := testutil.Value(time.ParseInLocation("2006-01-02T15", b[1:], zone))(t)
			backups = append(backups, vzdump.Candidate{
				VMID: 100, Time: at.UTC(), Protected: b[0] == '!', Corrupt: corrupt,
			})
			want = append(want, map[byte]vzdump.Mark{'+': vzdump.Keep, '-': vzdump.Remove, '!': vzdump.Protected}[b[0]])
		}
		got := vzdump.MarkBackups(backups, testutil.Value(vzdump.ParseRetention(c.retention))(t), zone)
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", c.name, got, want)
		}
	}
}

func TestRetentionCountsEachGuestAndTypeAndKeepsRenamedArchives(t *testing.T) {
	got := vzdump.MarkBackups([]vzdump.Candidate{
		{Type: "qemu", VMID: 100, Time: time.Unix(1, 0)},
		{Type: "qemu", VMID: 100, Time: time.Unix(4, 0)},
		{Type: "lxc", VMID: 100, Time: time.Unix(2, 0)},
		{Type: "qemu", VMID: 101, Time: time.Unix(3, 0)},
		{Type: "qemu", VMID: 100},
		{Type: "qemu", VMID: 100, Protected: true},
	}, vzdump.Retention{Last: 1}, time.UTC)
	if want := []vzdump.Mark{"remove", "keep", "keep", "keep", "renamed", "protected"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestRetentionProperties(t *testing.T) {
	random := rand.New(rand.NewPCG(testutil.Seed(t), 0))
	count := func() int { return max(0, random.IntN(7)-3) }
	for range 500 {
		r := vzdump.Retention{
			Last: count(), Hourly: count(), Daily: count(), Weekly: count(), Monthly: count(), Yearly: count(),
		}
		if parsed, err := vzdump.ParseRetention(r.String()); err != nil || parsed != r {
			t.Fatalf("%s is read back as %s, %v", r, parsed, err)
		}
		var backups []vzdump.Candidate // newest first
		at := time.Date(2026, 1, 3, 0, 0, 0, 0, time.UTC)
		for range 1 + random.IntN(40) {
			at = at.Add(-time.Second * time.Duration(1+random.Int64N(1<<random.IntN(25))))
			backups = append(backups, vzdump.Candidate{VMID: 100, Time: at})
		}
		marks := vzdump.MarkBackups(backups, r, time.UTC)
		want, kept := map[vzdump.Candidate]vzdump.Mark{}, 0
		for i, b := range backups {
			if want[b] = marks[i]; marks[i] == vzdump.Keep {
				kept++
			}
		}
		if slices.Contains(marks[:max(1, min(r.Last, len(marks)))], vzdump.Remove) ||
			!r.KeepsAll() && kept > r.Total() {
			t.Fatalf("%s removes one of the newest backups or keeps too many: %v", r, marks)
		}

		// Neither the order, nor protected backups, nor other guests matter. A prune that was interrupted after any of
		// its deletions still keeps what the first attempt kept.
		var mixed []vzdump.Candidate
		for _, b := range backups {
			if want[b] == vzdump.Keep || random.IntN(2) == 0 {
				mixed = append(mixed, b)
			}
			later := b.Time.Add(time.Second)
			mixed = append(mixed, vzdump.Candidate{VMID: 100, Time: later, Protected: true},
				vzdump.Candidate{VMID: 101, Time: later})
		}
		random.Shuffle(len(mixed), func(i, j int) { mixed[i], mixed[j] = mixed[j], mixed[i] })
		for i, mark := range vzdump.MarkBackups(mixed, r, time.UTC) {
			b := mixed[i]
			if b.Protected && mark != vzdump.Protected || want[b] == vzdump.Keep && mark != vzdump.Keep {
				t.Fatalf("%s: %v is marked %s in %v", r, b, mark, mixed)
			}
		}
	}
}
