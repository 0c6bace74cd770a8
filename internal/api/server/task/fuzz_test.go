package task

import (
	"strings"
	"testing"
)

// An accepted task ID is a single file name, and contains the fields that responses report.
func FuzzUPID(f *testing.F) {
	f.Add("UPID:n1:00001267:00000000:695735A5:qmstart:101:root@pam:")
	f.Add("UPID:n1:00001267:00000000:695735A5:imgcopy:../../nas:root@pam:\n")
	f.Add("UPID:n1:FFFFFFFF:FFFFFFFFF:FFFFFFFF:a::b:")
	f.Fuzz(func(t *testing.T, upid string) {
		fields, ok := parseUPID(upid)
		if ok && (strings.ContainsAny(upid, "/\n\r\x00") || strings.Count(upid, ":") != 8 || fields.pid < 0 ||
			fields.pstart < 0) {
			t.Errorf("%q is accepted: %+v", upid, fields)
		}
	})
}
