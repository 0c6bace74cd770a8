package vm

import (
	"encoding/json"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/cli/command"
)

func TestATrimFailsIfTheGuestTrimmedNoFileSystem(t *testing.T) {
	const good, bad = `{"path":"/","trimmed":4096}`, `{"path":"/srv","error":"Operation not supported"}`
	for response, want := range map[string]struct {
		stderr string
		fails  bool
	}{
		`{}`: {},
		`{"paths":[` + good + `],"warnings":["scsi1: off"]}`: {"warning: scsi1: off\n", false},
		`{"paths":[` + good + `,` + bad + `]}`:               {"warning: /srv: Operation not supported\n", false},
		`{"paths":[` + bad + `]}`:                            {"warning: /srv: Operation not supported\n", true},
	} {
		var stderr strings.Builder
		err := agentCall{env: &command.Env{Stderr: &stderr}}.checkTrim(json.RawMessage(response))
		if (err != nil) != want.fails || stderr.String() != want.stderr {
			t.Errorf("%s: got %q, %v", response, stderr.String(), err)
		}
	}
}
