package pve

import (
	"fmt"
	"net/url"
	"os"
	"strings"
)

// readSSHKeys returns the API's value for --sshkeys, which names a file on the command line.
func readSSHKeys(file string) (string, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return "", fmt.Errorf("--sshkeys: %w", err)
	}
	return strings.ReplaceAll(url.QueryEscape(strings.TrimSpace(string(text))), "+", "%20"), nil
}
