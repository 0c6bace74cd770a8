package testutil

import (
	"errors"
	"strings"
	"testing"
)

// WantErrorWith is [WantError] for a part of the error's text.
func WantErrorWith(t testing.TB, err, kind error, part string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), part) {
		t.Errorf("got error %v, want one that is %q and contains %q", err, kind, part)
	}
}
