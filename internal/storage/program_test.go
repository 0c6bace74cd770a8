package storage_test

import (
	"bytes"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/storage"
)

func TestProgramRunsInOwnSession(t *testing.T) {
	var seen bytes.Buffer
	if err := storage.Run(t.Context(), nil, &seen, "sh",
		"-c", "read -r pid _ _ _ _ session _ </proc/$$/stat; echo $pid $session"); err != nil {
		t.Fatal(err)
	}
	if pid, session, _ := strings.Cut(strings.TrimSpace(seen.String()), " "); pid == "" || pid != session {
		t.Errorf("process %s is in session %s and shares its CPU weight", pid, session)
	}
}
