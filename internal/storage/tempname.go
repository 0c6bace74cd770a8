package storage

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
)

// tempPrefix starts the temporary name of a volume under construction on a node-local backend. The name identifies the
// creating process: sauh-part-<pid>-<start time>-<random>. The next allocation removes volumes left by dead processes.
const tempPrefix = "sauh-part-"

// TempName returns a new temporary name owned by this process.
func TempName() (string, error) {
	start, err := sys.ProcessStart(os.Getpid())
	return fmt.Sprintf("%s%d-%d-%s", tempPrefix, os.Getpid(), start, rand.Text()), err
}

// IsTempName reports whether name is a temporary name.
func IsTempName(name string) bool { return strings.HasPrefix(name, tempPrefix) }

// IsStaleTempName reports whether name is a temporary name whose process has exited.
func IsStaleTempName(name string) bool {
	f := strings.Split(strings.TrimPrefix(name, tempPrefix), "-")
	if !IsTempName(name) || len(f) != 3 {
		return false
	}
	pid, err := strconv.Atoi(f[0])
	if err != nil {
		return false
	}
	start, err := sys.ProcessStart(pid)
	return errors.Is(err, os.ErrProcessDone) || err == nil && f[1] != strconv.FormatUint(start, 10)
}
