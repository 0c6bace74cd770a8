package configfs

import (
	"bytes"
	"log/slog"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

func TestLogNamesRejectedFileWithoutItsContent(t *testing.T) {
	var log bytes.Buffer
	tree := &tree{Journal: NewJournal(time.Now()), Log: slog.New(slog.NewTextHandler(&log, nil))}
	if got := tree.refuse("domains.cfg", &model.InvalidError{
		Line: 3, Msg: `"client-kye hush" is no key`,
	}); got != syscall.EINVAL {
		t.Errorf("the program got %v", got)
	}
	if got := log.String(); strings.Contains(got, "hush") || !strings.Contains(got, "domains.cfg") {
		t.Errorf("the log has %s", got)
	}
	if got := tree.Journal.errorsText(); !strings.Contains(got, "hush") {
		t.Errorf(".errors has %q", got)
	}
}
