package howto

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
)

const page = "# Title\n\n    before\n\n## Join\n\nText\n    that is no code.\n\n    sauh cluster key\n" +
	"    sauh cluster join KEY \\\n      --name n2 --as KEYS\n\n```text\n# output\n```\n\n" +
	"1. A step:\n\n   ```sh\n   # comment\n   one n2 n3\n   two\n   ```\n\n### Next\n\n    after\n"

func TestCommandsComeInOrderWithTheirPlaceholdersReplaced(t *testing.T) {
	s := parse(t, "page.md", page, "Join")
	s.Skip("sauh cluster key", "not needed")
	got := append([]string{s.Command("KEY", "$1")}, s.Block("n2", "n3", "n3", "n1")...)
	if want := []string{"sauh cluster join $1 --name n2 --as KEYS", "one n3 n1", "two"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// recorder is a test that records its failure.
type recorder struct {
	testing.TB
	failure string
	cleanup func()
}

func (r *recorder) Errorf(format string, args ...any) { r.failure = fmt.Sprintf(format, args...) }
func (r *recorder) Fatalf(format string, args ...any) { r.Errorf(format, args...); runtime.Goexit() }
func (r *recorder) Cleanup(f func())                  { r.cleanup = f }

func TestMismatchBetweenHowToPageAndTestFails(t *testing.T) {
	for want, use := range map[string]func(testing.TB){
		"heading is missing":    func(t testing.TB) { parse(t, "p", page, "Leave") },
		`did not run ["after"]`: func(t testing.TB) { parse(t, "p", page, "Next") },
		"no command is left":    func(t testing.TB) { s := parse(t, "p", page, "Next"); s.Block(); s.Block() },
		"does not occur":        func(t testing.TB) { parse(t, "p", page, "Next").Command("KEY", "k") },
		"the next command is":   func(t testing.TB) { parse(t, "p", page, "Next").Skip("apt", "") },
	} {
		r, done := &recorder{TB: t}, make(chan struct{})
		go func() {
			defer close(done)
			use(r)
			r.cleanup()
		}()
		if <-done; !strings.Contains(r.failure, want) {
			t.Errorf("got the failure %q, want %q", r.failure, want)
		}
	}
}
