package server_test

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
)

// extjs sends METHOD PATH [BODY] below /api2/extjs, and returns the status and body.
func extjs(t *testing.T, srv *httptest.Server, line string) string {
	t.Helper()
	method, rest, _ := strings.Cut(line, " ")
	path, body, _ := strings.Cut(rest, " ")
	request := fmt.Sprintf("%s /api2/extjs%s HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s",
		method, path, len(body), body)
	head, got, _ := strings.Cut(raw(t, srv, request), "\r\n\r\n")
	status, _, _ := strings.Cut(head, "\r\n")
	return strings.TrimPrefix(status, "HTTP/1.1 ") + " " + got
}

func TestExtjsBodyReportsSuccess(t *testing.T) {
	_, _, front := pair(t)
	for _, tc := range []struct{ request, want string }{
		{"GET /cluster/nextid", `200 OK {"data":"103","success":1}`},
		{"GET /nodes/n1/tasks?limit=1", `"total":0,"success":1}`},
		{"GET /cluster/resources?type=storage", `],"success":1}`},
		{"PUT /nodes/n1/qemu/100/config cores=2", `200 OK {"data":null,"success":1}`},
		{
			"GET /nodes/n1/qemu/999/config",
			`200 OK {"data":null,"message":"Configuration file 'nodes/n1/qemu-server/999.conf' does not exist\n",` +
				`"status":500,"success":0}`,
		},
		{"PUT /nodes/n1/qemu/100/config cores=x", `200 OK {"data":null,"errors":{"cores":"`},
		{
			"PUT /nodes/n1/qemu/100/config cores=x",
			`"message":"Parameter verification failed.\n","status":400,"success":0}`,
		},
		{"GET /nonsense", `"status":501,"success":0}`},
		// forwarded to another node
		{"PUT /nodes/n2/qemu/102/config cores=2", `200 OK {"data":null,"success":1}`},
		{"GET /nodes/n2/status", `,"success":1}`},
		{
			"GET /nodes/n2/qemu/999/config",
			`200 OK {"data":null,"message":"Configuration file 'nodes/n2/qemu-server/999.conf' does not exist\n",` +
				`"status":500,"success":0}`,
		},
		{"GET /nodes/n3/qemu", `"status":595,"success":0}`},
	} {
		if got := extjs(t, front, tc.request); !strings.HasPrefix(got, "200 OK ") || !strings.Contains(got, tc.want) {
			t.Errorf("%s: got\n%s\nwant %s", tc.request, got, tc.want)
		}
	}
	if got := exchange(t, front, "GET /cluster/nextid"); !strings.Contains(got, `{"data":"103"}`) {
		t.Errorf("the plain JSON format now returns %s", got)
	}
}

// This status tells a web interface to prompt for a password.
func TestExtjsReturns401WithoutLogin(t *testing.T) {
	srv := httptest.NewServer(server.New(demotest.New(t).Backend, server.Options{}))
	t.Cleanup(srv.Close)
	if got := extjs(t, srv, "GET /version"); got != "401 No ticket " {
		t.Errorf("got %q", got)
	}
}
