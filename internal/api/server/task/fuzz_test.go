package task

import (
	"strings"
	"testing"
)

// What is taken for a task's id is one name of a file, and has what answers print of it.
func FuzzUPID(f *testing.F) {
	f.Add("UPID:n1:00001267:00000000:695735A5:qmstart:101:root@pam:")
	f.Add("UPID:n1:00001267:00000000:695735A5:imgcopy:../../nas:root@pam:\n")
	f.Add("UPID:n1:FFFFFFFF:FFFFFFFFF:FFFFFFFF:a::b:")
	f.Fuzz(func(t *testing.T, upid string) {
		fields, ok := parseUPID(upid)
		if ok && (strings.ContainsAny(upid, "/\n\r\x00") || strings.Count(upid, ":") != 8 || fields.pid < 0 || fields.pstart < 0) {
			t.Errorf("%q is taken: %+v", upid, fields)
		}
	})
}
