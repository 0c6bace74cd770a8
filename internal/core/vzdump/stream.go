package vzdump

import "strings"

// StreamPrefix and the absolute path of a unix socket stand for the standard input or output of a command that
// listens there. It is the value of "dumpdir" with "stdout", or the archive of a restore. Like any path, only root
// can pass it.
//
// The archive is the whole content of the connection. After a successful backup, the server closes only its own
// direction, and the command answers with the number of bytes that it has written out, in decimal.
const StreamPrefix = "unix:"

// StreamSocket returns the path in a value that starts with [StreamPrefix].
func StreamSocket(value string) (path string, ok bool) {
	if path, ok = strings.CutPrefix(value, StreamPrefix); !ok || !strings.HasPrefix(path, "/") {
		return "", false
	}
	return path, true
}
