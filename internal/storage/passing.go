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

// Volumes that are being made on a node's own back end have a passing name which says whose they are: sauh-part-<process>-<its start>-<random>. What a
// process left that died is removed when the next volume is made.
const passing = "sauh-part-"

// PassingName is a new one of this process.
func PassingName() (string, error) {
	start, err := sys.ProcessStart(os.Getpid())
	return fmt.Sprintf("%s%d-%d-%s", passing, os.Getpid(), start, rand.Text()), err
}

// IsPassing reports whether a name is a passing one.
func IsPassing(name string) bool { return strings.HasPrefix(name, passing) }

// IsLeft reports whether a name is a passing one of a process that is gone.
func IsLeft(name string) bool {
	f := strings.Split(strings.TrimPrefix(name, passing), "-")
	if !IsPassing(name) || len(f) != 3 {
		return false
	}
	pid, err := strconv.Atoi(f[0])
	if err != nil {
		return false
	}
	start, err := sys.ProcessStart(pid)
	return errors.Is(err, os.ErrProcessDone) || err == nil && f[1] != strconv.FormatUint(start, 10)
}
