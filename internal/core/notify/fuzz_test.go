package notify

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// Rewriting the files keeps their entries, and any entries can be checked and matched.
func FuzzConfig(f *testing.F) {
	f.Add([]byte(publicFile), []byte(secretsFile))
	f.Add([]byte("matcher: m\n\tmatch-field regex:type=a.*\n\tmatch-calendar mon 8-12\n\tmatch-severity error\n"+
		"\tmode any\n\n"+
		"gotify: g\n\tserver https://push.example\n"), []byte("gotify: g\n\ttoken t\n"))
	now := time.Unix(1e9, 0)
	f.Fuzz(func(t *testing.T, public, secrets []byte) {
		c, err := Parse(public, secrets)
		if err != nil {
			return
		}
		n := UpdatesAvailable("n1", nil, now)
		_, _, _ = c.Problems(), c.MissingSecrets(), c.Route(n, time.UTC)
		public, secrets, err = Change(public, secrets, "", func(*Config) error { return nil })
		if err != nil {
			return
		}
		again, err := Parse(public, secrets)
		if err != nil {
			t.Fatalf("%v in what was printed: %q, %q", err, public, secrets)
		}
		if diff := cmp.Diff(c.Entries(), again.Entries()); diff != "" {
			t.Error(diff)
		}
	})
}
