package storagetest

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/storage"
)

func markers(t *testing.T, s Setup) {
	one, two := s.New(t)
	if !one.Features().Shared {
		t.Skip("the storage is not shared")
	}
	writer, ok := one.(storage.MarkerStore)
	reader, _ := two.(storage.MarkerStore)
	if !ok {
		t.Fatal("a shared storage must keep markers")
	}
	expect := func(want map[string][]byte) {
		t.Helper()
		got, err := reader.Markers(t.Context(), "fence/a")
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); err != nil || diff != "" {
			t.Fatalf("markers: %v\n%s", err, diff)
		}
	}
	expect(nil)
	for _, m := range [][2]string{{"fence/a-1", "a longer value"}, {"fence/b", "2"}, {"fence/a-1", "{\"n\":1}\n"}} {
		if err := writer.SetMarker(t.Context(), m[0], []byte(m[1])); err != nil {
			t.Fatal(err)
		}
	}
	expect(map[string][]byte{"fence/a-1": []byte("{\"n\":1}\n")})
	if volumes, err := two.List(t.Context()); err != nil || len(volumes) > 0 {
		t.Errorf("markers appear as volumes: %v, %v", volumes, err)
	}
	if s.Missing == nil {
		return
	}
	if gone, ok := s.Missing(t).(storage.MarkerStore); ok {
		if _, err := gone.Markers(t.Context(), "fence/"); !errors.Is(err, storage.ErrUnavailable) {
			t.Errorf("a missing storage must not count as one without markers: %v", err)
		}
	}
}
