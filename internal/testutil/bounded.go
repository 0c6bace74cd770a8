package testutil

import (
	"fmt"
	"testing"
	"time"
)

// Bounded runs a parser on an input of the given length in bytes. It fails the test if the parser allocates much more
// than that, as one does that trusts a length field, and ends the process if the parser hangs.
func Bounded(t testing.TB, length int, parse func()) {
	t.Helper()
	const base, perByte = 256 << 10, 200
	hang := time.AfterFunc(Timeout, func() { panic(fmt.Sprintf("%s: the parser hangs", t.Name())) })
	defer hang.Stop()
	if got, limit := Allocated(parse), uint64(base+perByte*length); got > limit { //nolint:gosec // a length
		t.Errorf("%d bytes of input caused %d bytes to be allocated, want at most %d", length, got, limit)
	}
}
