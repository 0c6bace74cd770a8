package vzdump

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/notify"
)

// The values below appear in the lines that programs read from Proxmox VE's log, so they have its formats.

var plainWord = regexp.MustCompile(`^[\w./:@,+-]+$`)

// CommandLine returns the command that has the effect of params.
func CommandLine(params map[string]string) string {
	words := append([]string{"vzdump"}, strings.Fields(strings.ReplaceAll(params["vmid"], ",", " "))...)
	for _, key := range slices.Sorted(maps.Keys(params)) {
		if _, isStream := StreamSocket(params[key]); key == "vmid" || key == "dumpdir" && isStream {
			continue
		}
		for value := range strings.SplitSeq(params[key], "\n") {
			if !plainWord.MatchString(value) {
				value = "'" + strings.ReplaceAll(value, "'", `'\''`) + "'"
			}
			words = append(words, "--"+key, value)
		}
	}
	return notify.OneLine(strings.Join(words, " "))
}

// LogSize formats a number of bytes as "245MB" or "9.99GB", in powers of 1024.
func LogSize(bytes int64) string {
	switch {
	case bytes < 1<<20:
		return fmt.Sprintf("%dKB", bytes>>10)
	case bytes < 1<<30:
		return fmt.Sprintf("%dMB", bytes>>20)
	case bytes < 1<<40:
		return fmt.Sprintf("%.2fGB", float64(bytes)/(1<<30))
	}
	return fmt.Sprintf("%.2fTB", float64(bytes)/(1<<40))
}

// LogDuration formats d as "01:02:03".
func LogDuration(d time.Duration) string {
	return fmt.Sprintf("%02d:%02d:%02d", int64(d/time.Hour), int64(d/time.Minute%60), int64(d/time.Second%60))
}
