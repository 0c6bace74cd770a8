package archtest

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/schema"
	"sauh.dev/sauh/internal/testutil"
)

// limitSources has the second cell of each row of the limits page, with the source of each figure in braces: a constant
// with an optional unit, a parameter of the API schema, or a family of numbered guest options.
func limitSources() [][2]string {
	return [][2]string{
		{"URL and headers together", "{api.MaxHeadBytes bytes}, within {agent.headerTimeout time}"},
		{"Body, except for a file", "{api/rest.MaxBody bytes}, within {api/rest.bodyTimeout time}"},
		{"Body before login", "{api/rest.maxAnonymousBody bytes}"},
		{"Parameters in a URL or a body", "{api/rest.maxParams}"},
		{"Pause while sending a file", "{api/rest.uploadIdleTimeout time}"},
		{"Time to read a response", "{api/rest.responseTimeout time}"},
		{"Wait for another node, for most requests", "{api/rest.forwardTimeout time}"},
		{"Journal entries in one response", "{api.MaxJournalEntries}"},
		{"Parallel workers of a bulk action", "{api/server/bulk.maxWorkers}"},
		{"Text of an error", "{core/limits.MaxErrorBytes bytes} each, for {api/rest.maxParamErrors} parameters"},
		{
			"Connections without a request, for each address of a node",
			"{agent/node/apiport.MaxIdle}; the oldest is closed",
		},
		{"Idle time of a connection", "{agent.idleTimeout time}"},
		{
			"Time to finish sending a refused body",
			"{api/rest.drainTime time}, or {api/rest.errorWriteTimeout time} before login",
		},
		{
			"Failed logins from one address",
			"{core/access.freeAttempts}, then a delay that doubles up to {core/access.maxDelay time}",
		},
		{"Time until failed logins are forgotten", "{core/access.resetAfter time}"},
		{
			"Password checks at once on a node", "{api/server/access.maxConcurrentHashes}, " +
				"and {api/server/access.maxDirectoryLogins} by directories; others wait",
		},
		{"Wrong TOTP codes in a row", "{core/access.maxWrongCodes}, then TOTP is locked"},
		{
			"Lifetime of a ticket, and of its session",
			"{core/access.TicketLifetime time} and {core/access.SessionLifetime time}",
		},
		{
			"Logouts in a day",
			"{core/access.maxLogoutsOfUser} for a user, {core/access.maxLogouts} in all; another one ends all " +
				"sessions of its user",
		},
		{
			"Users whose sessions have ended in a day",
			"{core/access.maxRevokedUsers}; another one ends all sessions of its realm",
		},
		{"Event streams of a user on a node", "{api/server/cluster.maxStreams}"},
		{"Consoles of a user on a node", "{api/server/console.maxConsoles}"},
		{"Console message", "{api/server/console.maxMessage bytes}"},
		{
			"SPICE connections",
			"{api/server/console.maxChannels} for a ticket, {api/server/console.maxGuestChannels} for a guest",
		},
		{
			"Unread large guest responses of each kind",
			"{api/rest.maxLargeResponses} on a node, {api/rest.maxLargePerUser} for a user",
		},
		{
			"Backups open for single files on a node",
			"{agent/backup/filerestore.maxSessions}; an idle one is closed after " +
				"{agent/backup/filerestore.idleTimeout time}, or to open another",
		},
		{"Entries in a listing of a backup's directory", "{backup.MaxEntries}"},
		{
			"Memory for the file names of a container's archive",
			"{backup/files.maxIndexSize bytes}, or about a million files",
		},
		{
			"Replication syncs at once on a node",
			"{agent/transfer/replication.maxConcurrentSyncs}; others wait, except those of migrations",
		},
		{"Finished tasks that a node keeps", "The last {agent/node/task.keptTasks}, and each user's last " +
			"{agent/node/task.keptPerUser}; at most {agent/node/task.maxKept}"},
		{"File written to the configuration mount, and `cluster.fw`", "{core/limits.MaxFileBytes bytes}"},
		{"Other files, when changed through the API", "{cluster/store/etcd.maxRequestBytes bytes} for one change"},
		{"Notification configuration", "{core/notify.maxFile bytes}"},
		{"Output of a notification template", "{core/handlebars.MaxOutput bytes}; loops and helpers count too"},
		{"Settings in one section of a file", "{core/limits.MaxSettings}"},
		{"Store database", "{cluster/store/etcd.quotaBytes bytes} by default"},
		{
			"Audit trail",
			"{agent/cluster/audittrail.MaxBytes bytes}, and less in a small store; older entries are deleted",
		},
		{"Changes in one entry of the audit trail", "{core/audit.MaxChangeBytes bytes}; further ones are counted"},
		{
			"Copies of task logs", "{agent/cluster/tasklog.maxCopiesBytes bytes}, " +
				"and {agent/cluster/tasklog.maxCopyBytes bytes} of each log; older ones are deleted",
		},
		{"Configuration backup", "{api/server/cluster.maxBackup bytes}"},
		{"Voting nodes", "{core/voters.Max}"},
		{"Storages", "{core/limits.MaxStorages}"},
		{"Name of a storage, pool, group, role, token or HA rule", "{core/limits.MaxName} characters"},
		{"Description of a node", "{PUT /nodes/[node]/config description} characters"},
		{"Description of the cluster", "{PUT /cluster/options description} characters"},
		{"Comment of an HA resource or rule", "{core/pveconf.maxComment} characters"},
		{"Guest ID", "{core/model.MinVMID} to {core/model.MaxVMID}"},
		{"Configuration, including snapshots", "{agent/cluster/state.MaxGuestBytes bytes}"},
		{"Description of a guest or snapshot", "{PUT /nodes/[node]/qemu/[vmid]/config description} characters"},
		{"Snapshot name", "{POST /nodes/[node]/qemu/[vmid]/snapshot snapname} characters"},
		{"Tags", "{core/limits.MaxTags}, of {core/limits.MaxTagLength} characters each"},
		{"Disks", "{scsi} SCSI, {virtio} VirtIO, {sata} SATA, {ide} IDE and {unused} unused"},
		{"NICs", "{net}"},
		{"Port forwards", "{agent/cluster/guestnet.maxForwards}"},
		{"Guest agent: file read in one request", "{api/server/guest.maxAgentRead bytes}"},
		{"Guest agent: file written in one request", "{api/server/guest.maxAgentWrite} characters"},
		{"Guest agent: input of a program", "{api/server/guest.maxAgentInput} characters"},
		{"Guest agent: response to a command", "{vm/qga.maxResponse bytes}"},
		{"API tokens of a user", "{core/access.maxTokens}"},
		{"Comments of all tokens of a user", "{core/access.maxComments bytes}"},
		{"Comment of a user, group, pool or token", "{core/limits.MaxComment} characters"},
		{"Authenticator apps of a user", "{core/access.maxApps}"},
		{"Password set through the API", "{POST /access/users password} characters"},
		{"Password that is set through a guest agent", "{api/server/guest.maxAgentPassword} characters"},
		{"Password of a fence device or new user on standard input", "{cli/command.maxPassword bytes}"},
		{"Any other secret on standard input", "{cli/command.maxSecret bytes}, unless the API allows less"},
		{"File of a guest or node", "{agent/cluster/state.MaxGuestBytes bytes}"},
		{"Aliases, IP sets and security groups in one file", "{core/limits.MaxFirewallNames}"},
		{
			"Addresses in the rules of one guest or group",
			"{core/firewall.maxAddresses}; an IP set counts each time it is used",
		},
		{"Snippet", "{storage.MaxSnippet bytes}"},
		{
			"Copies of all local snippets that guests use",
			"{agent/cluster/snippets.maxTotal bytes}; guests outside HA get none beyond " +
				"{agent/cluster/snippets.maxUnmanaged bytes}",
		},
		{"OVF descriptor", "{core/ovf.MaxSize bytes}"},
	}
}

func TestDocumentedLimitsMatchCode(t *testing.T) {
	page := string(testutil.Value(os.ReadFile("../../../docs/reference/limits.md"))(t))
	page, _, _ = strings.Cut(page, "## No fixed limit")
	var got, want []string
	for line := range strings.Lines(page) {
		if strings.HasPrefix(line, "| ") && !strings.HasPrefix(line, "| Item ") {
			got = append(got, strings.TrimSpace(line))
		}
	}
	api := schema.Load()
	for _, row := range limitSources() {
		cell := regexp.MustCompile(`\{.*?\}`).ReplaceAllStringFunc(row[1], func(source string) string {
			return figure(t, api, strings.Fields(strings.Trim(source, "{}")))
		})
		want = append(want, "| "+row[0]+" | "+cell+" |")
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("docs/reference/limits.md (-code +page):\n%s", diff)
	}
}

func figure(t *testing.T, api *schema.API, source []string) string {
	t.Helper()
	if len(source) == 3 { // method, path and parameter
		method := api.Method(source[0] + " " + strings.NewReplacer("[", "{", "]", "}").Replace(source[1]))
		refusal := method.Param(source[2]).Check(strings.Repeat("x", 1<<17))
		return grouped(testutil.Value(strconv.ParseInt(regexp.MustCompile(`\d+`).FindString(refusal), 10, 64))(t))
	}
	pkg, name, isConstant := strings.Cut(source[0], ".")
	if !isConstant {
		n := 0
		for pveconf.Known(source[0] + strconv.Itoa(n)) {
			n++
		}
		return strconv.Itoa(n)
	}
	n := constantOf(t, pkg, name)
	if len(source) == 1 {
		return grouped(n)
	}
	type unit struct {
		size int64
		name string
	}
	for _, u := range map[string][]unit{
		"bytes": {{1 << 30, "GiB"}, {1 << 20, "MiB"}, {1 << 10, "KiB"}},
		"time":  {{int64(time.Hour), "h"}, {int64(time.Minute), "min"}, {int64(time.Second), "s"}},
	}[source[1]] {
		if n%u.size == 0 {
			return grouped(n/u.size) + " " + u.name
		}
	}
	t.Fatalf("%v is not a whole number of any unit", source)
	return ""
}

func grouped(n int64) string {
	if n < 1000 {
		return strconv.FormatInt(n, 10)
	}
	return fmt.Sprintf("%s,%03d", grouped(n/1000), n%1000)
}

// constantOf reads a constant from the source of a package below internal, because most are not exported.
func constantOf(t *testing.T, pkg, name string) int64 {
	t.Helper()
	for _, path := range testutil.Value(filepath.Glob(filepath.Join("../..", pkg, "*.go")))(t) {
		text := testutil.Value(os.ReadFile(path))(t)
		if strings.HasSuffix(path, "_test.go") || !strings.Contains(string(text), name) {
			continue
		}
		for _, decl := range testutil.Value(parser.ParseFile(token.NewFileSet(), path, text, 0))(t).Decls {
			constants, ok := decl.(*ast.GenDecl)
			if !ok || constants.Tok != token.CONST {
				continue
			}
			for _, spec := range constants.Specs {
				if v := spec.(*ast.ValueSpec); v.Names[0].Name == name {
					return evaluate(t, pkg, v.Values[0])
				}
			}
		}
	}
	t.Fatalf("%s has no constant %s", pkg, name)
	return 0
}

// evaluate knows the few forms that limits are written in.
func evaluate(t *testing.T, pkg string, e ast.Expr) int64 {
	t.Helper()
	switch e := e.(type) {
	case *ast.BasicLit:
		return testutil.Value(strconv.ParseInt(e.Value, 0, 64))(t)
	case *ast.SelectorExpr:
		if d, ok := map[string]time.Duration{
			"Second": time.Second, "Minute": time.Minute, "Hour": time.Hour,
		}[e.Sel.Name]; ok {
			return int64(d)
		}
	case *ast.Ident:
		return constantOf(t, pkg, e.Name)
	case *ast.BinaryExpr:
		if e.Op == token.SHL {
			return evaluate(t, pkg, e.X) << evaluate(t, pkg, e.Y)
		}
		if e.Op == token.MUL {
			return evaluate(t, pkg, e.X) * evaluate(t, pkg, e.Y)
		}
	}
	t.Fatalf("cannot evaluate %#v", e)
	return 0
}
