package qga

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"testing"
)

// fixedAgent sends noise, its answer to the synchronization and a fixed reply, and then disconnects.
type fixedAgent struct {
	endlessAgent
	noise, reply []byte
}

func (a *fixedAgent) Write(b []byte) (int, error) {
	if a.synced++; a.synced == 1 {
		var r struct{ Arguments struct{ ID int64 } }
		_ = json.Unmarshal(bytes.Trim(b, "\xff\n"), &r)
		fmt.Fprintf(&a.answer, "%s\xff{\"return\": %d}\n%s", a.noise, r.Arguments.ID, a.reply)
	}
	return len(b), nil
}

func (a *fixedAgent) Read(b []byte) (int, error) { return a.answer.Read(b) }

// Data left in the port before the sync never changes a result.
func FuzzReplies(f *testing.F) {
	f.Add([]byte("\xff{\"return\": 1}\n{\"retu"),
		[]byte(`{"return": {"version": "9", "supported_commands": [{"name": "a"}]}}`))
	f.Add([]byte("\xff"),
		[]byte(`{"return": [{"name": "lo", "ip-addresses": [{"ip-address": "::1", "prefix": 128}]}]}`))
	f.Add([]byte{}, []byte(`{"return": {"exited": true, "exitcode": 1, "out-data": "YQ=="}}`))
	f.Add([]byte{}, []byte(`{"error": {"class": "GenericError", "desc": "no"}}`))
	f.Fuzz(func(t *testing.T, noise, reply []byte) {
		results := func(noise []byte) string {
			c := New(func(context.Context) (net.Conn, error) { return &fixedAgent{noise: noise, reply: reply}, nil })
			info, infoErr := c.Info(t.Context())
			interfaces, interfacesErr := c.Interfaces(t.Context())
			status, statusErr := c.ExecStatus(t.Context(), 1)
			text, err := json.Marshal([]any{
				info, interfaces, status, infoErr == nil, interfacesErr == nil, statusErr == nil,
			})
			return fmt.Sprint(string(text), err)
		}
		if got, want := results(noise), results(nil); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}
