package console

import (
	"io"
	"testing"
)

type discard struct{ io.ReadCloser }

func (discard) Write(p []byte) (int, error) { return len(p), nil }

func TestAChannelIsLinkedOnlyAfterTheLinkReply(t *testing.T) {
	calls := 0
	w := &linkWatcher{ReadWriteCloser: discard{}, linked: func() { calls++ }}
	for _, step := range []struct {
		data  string
		calls int
	}{
		{"REDQ\x02\x00\x00\x00", 0},
		{"\x02\x00\x00\x00\x05\x00\x00\x00re", 0},
		{"ply", 0},
		{"\x00\x00\x00\x00", 1},
		{"messages", 1},
	} {
		if _, err := io.WriteString(w, step.data); err != nil || calls != step.calls {
			t.Fatalf("after %q: %d calls, %v", step.data, calls, err)
		}
	}
}
