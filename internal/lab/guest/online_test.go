package guest

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestPresentCPUsAreBroughtOnline(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"cpu1": "1\n", "cpu2": "0\n", "cpu13": "0\n"} {
		if err := errors.Join(os.MkdirAll(filepath.Join(dir, "cpu", name), 0o755),
			os.WriteFile(filepath.Join(dir, "cpu", name, "online"), []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if err := onlineCPUs(dir); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"cpu2", "cpu13"} {
		if text, err := os.ReadFile(filepath.Join(dir, "cpu", name, "online")); string(text) != "1" {
			t.Errorf("%s: %q %v", name, text, err)
		}
	}
}

func TestCountCPUs(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "cpu"), 0o755); err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]int{"0\n": 1, "0-3\n": 4, "0-2,5,7-8\n": 6, "": 0} {
		if err := os.WriteFile(filepath.Join(dir, "cpu", "online"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := countCPUs(dir); got != want {
			t.Errorf("%q: %d, want %d", text, got, want)
		}
	}
}
