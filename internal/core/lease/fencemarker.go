package lease

import (
	"strconv"
	"strings"
)

// A fence marker is a small file on shared storage. The node that takes over writes the fenced node's new epoch (a
// counter that rises each time the node is fenced) into it, so that a node that can reach only its storage learns that
// it was fenced, as with SBD's poison pill. The protocol of the guard (the node's self-fencing daemon) calls these
// files "pills".

// MaxFenceMarker is the maximum size of a fence marker in bytes.
const MaxFenceMarker = 32

// FormatFenceMarker returns the content of a fence marker.
func FormatFenceMarker(epoch uint64) []byte { return []byte(strconv.FormatUint(epoch, 10) + "\n") }

// ParseFenceMarker parses a fence marker; ok is false for any other content, including a partial write.
func ParseFenceMarker(b []byte) (epoch uint64, ok bool) {
	digits, complete := strings.CutSuffix(string(b), "\n")
	if !complete || digits == "" || digits[0] < '0' || digits[0] > '9' {
		return 0, false
	}
	epoch, err := strconv.ParseUint(digits, 10, 64)
	return epoch, err == nil
}
