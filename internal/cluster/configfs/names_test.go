package configfs

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// The kernel caches names for a while, but their content must always be current, even right after a change.
func TestCachedNameShowsNoStaleContent(t *testing.T) {
	if dir := os.Getenv("SAUH_NAMES"); dir != "" { // the child that accesses the files
		checkNamesAfterChanges(t, dir)
		return
	}
	p := newFixture(t)
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), "SAUH_NAMES="+p.dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	// Another node deletes a file that this one has just looked up, and recreates it.
	p.set("config/x", "old")
	for i := range 20 {
		p.sh("cat x && test -f x")
		p.mu.Lock()
		delete(p.keys, "config/x")
		p.mu.Unlock()
		p.refused("cat x", "No such file")
		p.refused("stat x", "No such file")
		p.sh("echo " + strconv.Itoa(i) + " >x")
		p.want("x", strconv.Itoa(i)+"\n")
	}
}

func checkNamesAfterChanges(t *testing.T, dir string) {
	a, b := filepath.Join(dir, "a"), filepath.Join(dir, "b")
	write := func(name, text string) {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	want := func(name, text string) {
		t.Helper()
		if got, err := os.ReadFile(name); string(got) != text || err != nil {
			t.Fatalf("%s printed %q, %v, want %q", name, got, err, text)
		}
		if info, err := os.Stat(name); err != nil || info.Size() != int64(len(text)) {
			t.Fatalf("stat %s: %v, %v", name, info, err)
		}
	}
	for i := range 100 {
		first, second := "first"+strconv.Itoa(i), "the second "+strconv.Itoa(i)
		write(a, first)
		want(a, first)
		if err := os.Rename(a, b); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(a); !os.IsNotExist(err) {
			t.Fatalf("a still exists: %v", err)
		}
		if i%2 == 0 {
			want(b, first)
		}
		write(a, second) // which b must not show
		want(b, first)
		want(a, second)
		if err := unix.Truncate(b, 2); err != nil {
			t.Fatal(err)
		}
		want(b, first[:2])
		want(a, second)
		if err := os.Remove(b); err != nil {
			t.Fatal(err)
		}
		if _, err := os.ReadFile(b); !os.IsNotExist(err) {
			t.Fatalf("b still exists: %v", err)
		}
		write(b, "again")
		want(b, "again")
		if err := os.Rename(a, b); err != nil { // over an existing file
			t.Fatal(err)
		}
		want(b, second)
	}
}
