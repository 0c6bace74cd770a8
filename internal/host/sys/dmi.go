//go:build linux

package sys

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
)

// SystemUUID returns the machine's SMBIOS UUID in lower case, or "" if there is none, as in a container that hides it.
func SystemUUID() (string, error) {
	text, err := os.ReadFile("/sys/class/dmi/id/product_uuid")
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	} else if err != nil {
		return "", fmt.Errorf("read system UUID: %w", err)
	}
	return strings.ToLower(strings.TrimSpace(string(text))), nil
}
