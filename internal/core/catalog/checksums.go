package catalog

import (
	"path"
	"regexp"
	"strings"
)

const digest = `([0-9a-fA-F]{128}|[0-9a-fA-F]{64})`

var (
	bareChecksum   = regexp.MustCompile(`^` + digest + `(?:\s+-)?$`)
	plainChecksum  = regexp.MustCompile(`^` + digest + `\s+\*?(.+)$`)
	taggedChecksum = regexp.MustCompile(`^SHA(?:256|512) ?\((.+)\) ?= ?` + digest + `$`)
)

// FindChecksum returns the value for [Image.Checksum] that a checksum file gives for a file name.
func FindChecksum(text []byte, file string) (sum string, found bool) {
	all := strings.TrimSpace(strings.TrimPrefix(string(text), "\ufeff"))
	if m := bareChecksum.FindStringSubmatch(all); m != nil {
		return withAlgorithm(m[1]), true
	}
	for line := range strings.Lines(all) {
		line = strings.TrimSpace(line)
		if m := plainChecksum.FindStringSubmatch(line); m != nil && path.Base(m[2]) == file {
			return withAlgorithm(m[1]), true
		}
		if m := taggedChecksum.FindStringSubmatch(line); m != nil && path.Base(m[1]) == file {
			return withAlgorithm(m[2]), true
		}
	}
	return "", false
}

func withAlgorithm(hex string) string {
	if len(hex) == 64 {
		return "sha256:" + strings.ToLower(hex)
	}
	return "sha512:" + strings.ToLower(hex)
}
