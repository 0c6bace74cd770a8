// Package golden compares the output of a test with a checked-in file, and rewrites that file under `go test -update`.
// It is separate from testutil because importing it registers the flag.
package golden

import (
	"flag"
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var update = flag.Bool("update", false, "rewrite golden files") //nolint:gochecknoglobals // registered before go test parses its flags

// Updating reports whether -update is set, for a test that writes its expected output itself.
func Updating() bool { return *update }

// Check fails the test if got differs from the content of the file at path. Under -update it writes the file first.
func Check(t testing.TB, path, got string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("%s differs; run the test with -update to rewrite it (-want +got):\n%s", path, diff)
	}
}
