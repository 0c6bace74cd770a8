package testutil

import (
	"errors"
	"testing"
)

// Must fails the test at once if err is not nil.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Value is Must for calls that return a value and an error: Value(f())(t).
func Value[T any](v T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		Must(t, err)
		return v
	}
}

// WantError checks an error's kind and its whole message.
func WantError(t testing.TB, err, kind error, message string) {
	t.Helper()
	if !errors.Is(err, kind) {
		t.Errorf("error %v is not of the kind %q", err, kind)
	}
	if err == nil || err.Error() != message {
		t.Errorf("the error is\n%v\nwant\n%s", err, message)
	}
}
