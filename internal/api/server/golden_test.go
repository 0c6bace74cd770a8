package server_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/imagesource/imagetest"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// serve is a server whose clients all count as local.
func serve(t *testing.T, n *demotest.Node) *httptest.Server {
	t.Helper()
	srv := httptest.NewServer(server.New(n.Backend, server.Options{Local: func(*http.Request) bool { return true }}))
	t.Cleanup(srv.Close)
	return srv
}

// exchange is one request as a line of a transcript: METHOD PATH [BODY].
func exchange(t *testing.T, srv *httptest.Server, line string) string {
	t.Helper()
	method, rest, _ := strings.Cut(line, " ")
	path, body, _ := strings.Cut(rest, " ")
	req, err := http.NewRequestWithContext(t.Context(), method, srv.URL+api.Prefix+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if strings.HasPrefix(body, "{") {
		req.Header.Set("Content-Type", "application/json")
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("> %s\n< %s\n< %s\n", line, resp.Status, strings.TrimSpace(string(b)))
}

func TestClusterEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.AddDisk()
	n.Boot(100)
	n.SetOnline("n2")
	transcript(t, "cluster", n, `
GET /version
GET /cluster/status
GET /sauh/cluster/status
POST /cluster/config clustername=demo&nodename=n1&link0=10.10.1.1&link1=address=10.10.2.1
POST /cluster/config {"clustername":"demo"}
POST /cluster/config clustername=demo&ha-profile=fast
POST /cluster/config nodename=n1
POST /cluster/config clustername=demo&link0=nonsense
POST /cluster/config clustername=demo&link0=10.0.0.1,priority=3
POST /cluster/config clustername=demo&votes=1
GET /cluster/config/nodes
GET /cluster
DELETE /cluster/config/nodes/N_3
GET /cluster/resources
GET /cluster/resources?type=vm
GET /cluster/resources?type=node
GET /cluster/resources?type=storage
GET /cluster/resources?type=sdn
GET /cluster/resources?type=badcall
GET /cluster/nextid
GET /cluster/nextid?vmid=200
GET /cluster/nextid?vmid=100
GET /cluster/nextid?vmid=99
GET /cluster/nextid?vmid=abc
DELETE /cluster/config/nodes/n3
POST /sauh/cluster/key
POST /sauh/cluster/key valid=600
POST /sauh/cluster/key valid=0
POST /sauh/cluster/join key=KEY&nodename=n4
POST /sauh/cluster/join
POST /sauh/cluster/leave
POST /sauh/cluster/leave force=1
`)
}

func TestNetworkChangesAreStaged(t *testing.T) {
	transcript(t, "network", demotest.New(t), `
POST /nodes/n1/network iface=bond0&type=bond&slaves=eno2&bond_mode=active-backup&bond-primary=eno2
POST /nodes/n1/network iface=vmbr1&type=bridge&bridge_ports=bond0&bridge_vlan_aware=1&bridge_vids=10+20-29&autostart=1
POST /nodes/n1/network iface=vmbr1.20&type=vlan&address=10.0.20.1&netmask=255.255.255.0&comments=%3Cb%3Estorage
GET /nodes/n1/network
GET /sauh/nodes/n1/network
POST /nodes/n1/network iface=vmbr2&type=OVSBridge
POST /nodes/n1/network iface=vmbr2&type=bridge&ovs_tag=5
POST /nodes/n1/network iface=vmbr2&type=bridge&bridge_ports=eno2
PUT /nodes/n1/network/vmbr1.20 type=vlan&mtu=9000
PUT /nodes/n1/network/vmbr1.20 type=bond
PUT /nodes/n1/network/vmbr1.20 type=vlan&delete=iface
PUT /nodes/n1/network/vmbr1.20 type=vlan&delete=cidr,comments&cidr6=fd00::1/64
GET /nodes/n1/network/vmbr1.20
DELETE /nodes/n1/network/bond0
PUT /nodes/n1/network regenerate-frr=1
PUT /sauh/nodes/n1/network wait=500
PUT /nodes/n1/network
DELETE /nodes/n1/network/vmbr1.20
GET /nodes/n1/network?type=vlan
DELETE /nodes/n1/network
GET /sauh/nodes/n1/network
`)
}

func TestNodeEndpoints(t *testing.T) {
	n := demotest.New(t)
	chain, key := n.CustomCertificate()
	escaped := func(file string) string { return url.QueryEscape(string(testutil.Value(os.ReadFile(file))(t))) }
	transcript(t, "node", n, `
GET /nodes
GET /nodes/n1/status
GET /nodes/localhost/status
GET /sauh/nodes/n1/info
GET /nodes/n9/status
GET /nodes/n2/status
GET /nodes/UPPER/status
GET /nodes/n1/status?x=1
GET /nodes/n1/version
GET /nodes/n1/network
GET /nodes/n1/network?type=any_bridge
GET /nodes/n1/network?type=vnet
GET /nodes/n1/network?type=tap
GET /nodes/n1/network/vmbr0
GET /nodes/n1/network/vmbr9
GET /nodes/n1/dns
PUT /nodes/n1/dns search=example.org&dns1=192.0.2.9&dns3=2001:db8::1
PUT /nodes/n1/dns search=a.example%0Anameserver+192.0.2.66
PUT /nodes/n1/dns search=a%3Bb
PUT /nodes/n1/dns search=example.org&dns1=resolver
PUT /nodes/n1/dns dns1=192.0.2.9
GET /nodes/n1/disks/list
GET /nodes/n1/disks/list?type=unused&include-partitions=1
GET /nodes/n1/certificates/info
POST /nodes/n1/certificates/custom certificates=chain&key=key
POST /nodes/n1/certificates/custom certificates=$CHAIN&key=$KEY
POST /nodes/n1/certificates/custom certificates=$CHAIN
POST /nodes/n1/certificates/custom certificates=$CHAIN&force=1
GET /nodes/n1/certificates/info
DELETE /nodes/n1/certificates/custom
GET /nodes/n1/subscription
PUT /nodes/n1/config description=upstairs
GET /nodes/n1/config
GET /nodes/n1/config?property=location
PUT /nodes/n1/config delete=description
PUT /nodes/n1/config delete=wakeonlan
PUT /nodes/n1/config wakeonlan=aa:bb:cc:dd:ee:ff
`, "$CHAIN", escaped(chain), "$KEY", escaped(key))
}

func TestGuestAgentEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.AddDisk()
	n.Boot(100)
	transcript(t, "agent", n, `
GET /nodes/n1/qemu/100/agent
POST /nodes/n1/qemu/100/agent command=ping
POST /nodes/n1/qemu/100/agent command=bogus
POST /nodes/n1/qemu/100/agent/ping
GET /nodes/n1/qemu/100/agent/ping
GET /nodes/n1/qemu/100/agent/get-osinfo
GET /nodes/n1/qemu/100/agent/get-vcpus
POST /nodes/n1/qemu/100/agent/fsfreeze-status
GET /nodes/n1/qemu/999/agent/get-osinfo
POST /nodes/n1/qemu/100/agent/exec command=ls&command=-l&command=a,b
GET /nodes/n1/qemu/100/agent/exec-status?pid=7
POST /nodes/n1/qemu/100/agent/exec {"command":["ls","-l"],"input-data":"x"}
GET /sauh/nodes/n1/qemu/100/agent/exec-status?pid=7
POST /nodes/n1/qemu/100/agent/exec command=ls
POST /nodes/n1/qemu/100/agent/exec {"command":[]}
POST /nodes/n1/qemu/100/agent/exec
GET /nodes/n1/qemu/100/agent/exec-status?pid=x
GET /nodes/n1/qemu/100/agent/file-read?file=/etc/hostname
GET /nodes/n1/qemu/100/agent/file-read?file=/etc/hostname&decode=0&offset=1&count=1
GET /nodes/n1/qemu/100/agent/file-read?file=/etc/hostname&count=16777217
POST /nodes/n1/qemu/100/agent/file-write file=/etc/latin&content=Y2Fm6Q==&encode=0
GET /nodes/n1/qemu/100/agent/file-read?file=/etc/latin
POST /nodes/n1/qemu/100/agent/file-write file=/etc/utf&content=caf%C3%A9
GET /nodes/n1/qemu/100/agent/file-read?file=/etc/utf
GET /nodes/n1/qemu/100/agent/file-read?file=/nowhere
POST /nodes/n1/qemu/100/agent/file-write file=/a&content=x%3Dy
GET /nodes/n1/qemu/100/agent/file-read?file=/a
POST /nodes/n1/qemu/100/agent/file-write file=/a&content=eA==&encode=0
POST /nodes/n1/qemu/100/agent/file-write file=/a&content=%25&encode=0
POST /sauh/nodes/n1/qemu/100/agent/file-write file=/a&content=eA==&append=1
GET /nodes/n1/qemu/100/agent/file-read?file=/a
POST /nodes/n1/qemu/100/agent/set-user-password username=root&password=secret
POST /nodes/n1/qemu/100/agent/set-user-password username=root
POST /nodes/n1/qemu/101/agent/ping
POST /nodes/n1/qemu/100/status/stop
POST /nodes/n1/qemu/100/agent/ping
`)
}

func TestCloudInitEndpoints(t *testing.T) {
	n := demotest.New(t)
	// Without its own DNS settings, a guest gets those of the host.
	const conf = "cipassword: $5$salt$hash\nciuser: ann\nide2: nas:100/vm-100-cloudinit.raw,media=cdrom\nname: web\n" +
		"nameserver: 192.0.2.1\nsearchdomain: example.org\n"
	n.Put(model.GuestConfigKey("n1", 100), conf)
	n.Put(model.GuestConfigKey("n1", 101), "ide2: nas:101/vm-101-cloudinit.raw,media=cdrom\n")
	n.AddRunningVM(qemu.Spec{VMID: 100, CloudInit: map[string]string{"name": "web", "ipconfig0": "ip=dhcp"}})
	transcript(t, "cloudinit", n, `
GET /nodes/n1/qemu/100/cloudinit
GET /nodes/n1/qemu/100/cloudinit/dump?type=user
GET /nodes/n1/qemu/100/cloudinit/dump?type=network
GET /nodes/n1/qemu/100/cloudinit/dump
GET /nodes/n1/qemu/100/cloudinit/dump?type=vendor
PUT /nodes/n1/qemu/100/cloudinit
PUT /nodes/n1/qemu/101/cloudinit
GET /nodes/n1/qemu/999/cloudinit
GET /nodes/n1/qemu/100/config
`)
}

func TestImportEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.NeedQEMU()
	transcript(t, "import", n, `
POST /sauh/nodes/n1/import/200/check config=name:%20web%0Ahostpci0:%200000:01:00.0
POST /sauh/nodes/n1/import/100/check config=name:%20web
POST /sauh/nodes/n1/import/200/check config=nonsense
POST /sauh/nodes/n1/import/200/check
PUT /sauh/nodes/n1/import/100/firewall config=[RULES]%0D%0AIN%20SSH(ACCEPT)
GET /nodes/n1/qemu/100/firewall/rules
PUT /sauh/nodes/n1/import/100/firewall config=[RULES]%0AIN%20MAYBE
POST /sauh/nodes/n1/import/200 config=name:%20web%0A
GET /nodes/n1/qemu/200/config
`)
}

func TestGuestEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.AddDisk()
	n.Boot(100)
	n.StartMember("n2", server.Options{})
	transcript(t, "guest", n, `
GET /sauh/guests
GET /nodes/n1/qemu
GET /nodes/n1/qemu?full=1
GET /nodes/n1/qemu?full=true
POST /nodes/n1/qemu vmid=200&name=new&memory=512&cores=2&virtio0=nas:1&net0=virtio,bridge=vmbr0&start=1
POST /nodes/n1/qemu {"vmid":201,"cores":2,"onboot":true,"tags":["a","b"],"description":null}
POST /nodes/n1/qemu vmid=100
POST /nodes/n1/qemu name=x
POST /nodes/n1/qemu vmid=200&cores=two&onboot=true&cpulimit=x&net99=y&virtio16=z&bogus=1
POST /nodes/n1/qemu vmid=1000000000
POST /nodes/n1/qemu?vmid=200 vmid=201
POST /nodes/n1/qemu [1]
POST /nodes/n1/qemu {"vmid":{"a":1}}
POST /nodes/n1/qemu {broken
GET /nodes/n1/qemu/100
GET /nodes/n1/qemu/100/config
GET /nodes/n1/qemu/100/config?current=1
GET /nodes/n1/qemu/100/config?snapshot=s1
GET /nodes/n1/qemu/102/config
GET /nodes/n1/qemu/999/config
GET /nodes/n1/qemu/abc/config
PUT /nodes/n1/qemu/100/config memory=1024&delete=net1%3Bnet0&digest=$DIGEST
POST /nodes/n1/qemu/100/config cores=4
PUT /nodes/n1/qemu/100/config
PUT /nodes/n1/qemu/100/config delete=bogus
PUT /nodes/n1/qemu/100/config cores=1&delete=cores
PUT /nodes/n1/qemu/100/config hotplug=0
PUT /nodes/n1/qemu/100/config delete=virtio0&force=1
GET /nodes/n1/qemu/100/pending
GET /nodes/n1/qemu/100/config
GET /nodes/n1/qemu/100/config?current=1
PUT /nodes/n1/qemu/100/config revert=virtio0,cores&skiplock=1
PUT /nodes/n1/qemu/100/config revert=bogus
PUT /nodes/n1/qemu/100/config revert=cores&delete=cores
PUT /nodes/n1/qemu/100/config cores=1&revert=cores
PUT /nodes/n1/qemu/100/config cores=1&force=1
POST /nodes/n1/qemu/100/config cores=4&background_delay=5
PUT /nodes/n1/qemu/100/unlink idlist=virtio0,unused0&force=1
PUT /nodes/n1/qemu/100/config revert=virtio0
PUT /nodes/n1/qemu/100/unlink idlist=wheels
GET /nodes/n1/qemu/999/pending
GET /nodes/n1/qemu/100/status/current
GET /nodes//n1/qemu/101/status/current/
GET /nodes/n1/qemu/999/status/current
POST /nodes/n1/qemu/101/status/start
POST /nodes/n1/qemu/101/status/start {}
POST /nodes/n1/qemu/102/status/start
POST /nodes/n1/qemu/101/status/stop timeout=5
POST /nodes/n1/qemu/200/status/shutdown timeout=600&forceStop=1
POST /nodes/n1/qemu/100/status/shutdown timeout=-1
POST /nodes/n1/qemu/100/migrate
POST /nodes/n1/qemu/100/migrate target=n1
POST /nodes/n1/qemu/100/migrate target=N_2
POST /nodes/n1/qemu/100/migrate target=n2&online=maybe
DELETE /nodes/n1/qemu/101?purge=1&destroy-unreferenced-disks=1
DELETE /nodes/n1/qemu/100
DELETE /nodes/n1/qemu/999
DELETE /nodes/n1/qemu/101 purge=1
GET /sauh/nodes/n1/qemu/100/console
GET /sauh/nodes/n1/qemu/999/console
POST /nodes/n1/qemu/100/migrate target=n2&online=1
POST /nodes/n2/qemu/100/status/shutdown
`)
}

func TestTaskEndpoints(t *testing.T) {
	n := demotest.New(t)
	start := startTask(t, n, access.Root, "qmstart", 101, nil)
	stop := startTask(t, n, access.Root, "qmstop", 100, errors.New("VM quit/powerdown failed"))
	mig := startEndlessTask(t, n, access.Root)
	const unknown = "UPID:n1:00001267:00000009:695735A5:qmstart:101:root@pam:"
	transcript(t, "task", n, `
GET /nodes/n1/tasks
GET /nodes/n1/tasks?source=all&limit=2
GET /nodes/n1/tasks?source=all&start=2
GET /nodes/n1/tasks?source=active
GET /nodes/n1/tasks?errors=1
GET /nodes/n1/tasks?vmid=101
GET /nodes/n1/tasks?typefilter=qmstop
GET /nodes/n1/tasks?source=bogus
GET /nodes/n1/tasks?start=99
GET /nodes/n1/tasks/$START/status
GET /nodes/n1/tasks/$STOP/status
GET /nodes/n1/tasks/$MIGRATE/status
GET /nodes/n1/tasks/`+unknown+`/status
GET /nodes/n1/tasks/nonsense/status
GET /nodes/n1/tasks/$START/log
GET /nodes/n1/tasks/$START/log?start=1&limit=1
GET /nodes/n1/tasks/$START/log?start=-1
GET /nodes/n1/tasks/`+unknown+`/log
DELETE /nodes/n1/tasks/$MIGRATE
DELETE /nodes/n1/tasks/`+unknown+`
GET /sauh/nodes/n1/tasks/$MIGRATE
GET /sauh/nodes/n1/tasks
`, "$START", start, "$STOP", strings.ReplaceAll(stop, ":", "%3A"), "$MIGRATE", mig)
}

func TestStorageEndpoints(t *testing.T) {
	n, site := demotest.New(t), imagetest.New(t)
	n.AddDisk()
	sum := site.Put("x", "image")
	transcript(t, "storage", n, `
GET /storage
GET /storage?type=nfs
POST /storage storage=nas2&type=dir&path=$DIR/nas2&shared=1&content=images&late-writes=no
POST /storage storage=nas2&type=zfs&path=/x
POST /storage storage=nas2&type=dir
POST /storage storage=nas2&type=dir&path=/x&late-writes=perhaps&shared=yes
GET /storage/nas
GET /storage/nope
PUT /storage/nas content=images,iso,import&digest=$DIGEST
PUT /storage/nas delete=nodes,disable
PUT /storage/nas path=/mnt/other
PUT /storage/nas prune-backups=keep-last=3
PUT /storage/nas prune-backups=keep-all=1
PUT /storage/nope content=images
DELETE /storage/nas2
GET /nodes/n1/storage/nas/status
GET /nodes/n1/storage/nope/status
GET /nodes/n1/storage/nas/content/nas:100/vm-100-disk-0.qcow2
GET /nodes/n1/storage/nas/content/nas:iso/debian.iso
GET /nodes/n1/storage
GET /nodes/n1/storage?content=iso
GET /nodes/n1/storage?enabled=1&format=1
GET /sauh/nodes/n1/storage
GET /nodes/n1/storage/nas/content
GET /nodes/n1/storage/nas/content?vmid=101
GET /nodes/n1/storage/nas/content?content=iso
GET /nodes/n1/storage/nope/content
POST /nodes/n1/storage/nas/content vmid=100&size=4G&format=qcow2&filename=vm-100-disk-1.qcow2
POST /nodes/n1/storage/nas/content vmid=100&size=1024
POST /nodes/n1/storage/nas/content vmid=100&size=4T
POST /nodes/n1/storage/nas/content vmid=100&size=999999999999G
POST /nodes/n1/storage/nas/content vmid=5&size=1G&format=vmdk
POST /nodes/n1/storage/nas/content size=1G
DELETE /nodes/n1/storage/nas/content/nas:100/vm-100-disk-0.qcow2
DELETE /nodes/n1/storage/nas/content/nas%3A100%2Fvm-100-disk-1.qcow2
DELETE /nodes/n1/storage/nas/content/100/vm-100-disk-2.raw?delay=5
DELETE /nodes/n1/storage/nas/content/other:100/vm-100-disk-0.qcow2
DELETE /nodes/n1/storage/nas/content
POST /nodes/n1/storage/nas/download-url content=iso&filename=debian.iso&url=$SITE/x&checksum-algorithm=sha256&checksum=$SUM
POST /nodes/n1/storage/nas/download-url content=import&filename=debian.raw&url=$SITE/x&verify-certificates=0
POST /nodes/n1/storage/nas/download-url content=backup&url=$SITE/x
POST /nodes/n1/storage/nas/download-url content=iso&filename=x.iso&url=$SITE/x&checksum=ab
POST /nodes/n1/storage/nas/download-url content=iso&filename=x.iso&url=$SITE/x&compression=rar
GET /nodes/n1/query-url-metadata?url=$SITE/x
POST /nodes/n1/storage/nas/upload content=iso&filename=x.iso
`, "$SITE", site.URL, "$SUM", strings.TrimPrefix(sum, "sha256:"))
}

func TestFirewallEndpoints(t *testing.T) {
	transcript(t, "firewall", demotest.New(t), `
GET /cluster/firewall
GET /cluster/firewall/options
PUT /cluster/firewall/options enable=1&log_ratelimit=enable=1,rate=5/second
PUT /cluster/firewall/options policy_forward=DROP
GET /cluster/firewall/options
PUT /cluster/firewall/options delete=log_ratelimit&digest=0000000000000000000000000000000000000000
PUT /cluster/firewall/options delete=log_ratelimit
POST /cluster/firewall/aliases name=office&cidr=192.0.2.0/24&comment=where people sit
POST /cluster/firewall/aliases name=Office&cidr=192.0.2.0/24
PUT /cluster/firewall/aliases/office cidr=198.51.100.0/24&rename=desk
GET /cluster/firewall/aliases
GET /cluster/firewall/aliases/office
GET /cluster/firewall/aliases/desk
POST /cluster/firewall/ipset name=friends
POST /cluster/firewall/ipset/friends cidr=10.0.0.0/8
POST /cluster/firewall/ipset/friends cidr=10.9.0.0/16&nomatch=1&comment=not they
POST /cluster/firewall/ipset/friends cidr=10.0.0.0/8
POST /cluster/firewall/ipset name=mates&rename=friends&comment=all of them
GET /cluster/firewall/ipset
GET /cluster/firewall/ipset/mates
GET /cluster/firewall/ipset/mates/10.9.0.0%2F16
PUT /cluster/firewall/ipset/mates/10.9.0.0/16 comment=they, too
GET /cluster/firewall/ipset/mates/10.9.0.0%2F16
DELETE /cluster/firewall/ipset/mates/10.9.0.0%2F16
DELETE /cluster/firewall/ipset/mates
GET /cluster/firewall/ipset/friends
POST /cluster/firewall/groups group=web&comment=web servers
POST /cluster/firewall/groups/web type=in&action=ACCEPT&macro=http&enable=1
POST /cluster/firewall/groups/web type=in&action=ACCEPT&proto=tcp&dport=8080
GET /cluster/firewall/groups
GET /cluster/firewall/groups/web
DELETE /cluster/firewall/groups/web
GET /cluster/firewall/groups/db
GET /cluster/firewall/refs
GET /nodes/n1/qemu/100/firewall
GET /nodes/n1/qemu/100/firewall/options
PUT /nodes/n1/qemu/100/firewall/options enable=1&policy_out=REJECT&dhcp=0
GET /nodes/n1/qemu/100/firewall/options
POST /nodes/n1/qemu/100/firewall/aliases name=db&cidr=10.0.0.9
POST /nodes/n1/qemu/100/firewall/ipset name=ipfilter-net0
POST /nodes/n1/qemu/100/firewall/ipset/ipfilter-net0 cidr=10.0.0.1
GET /nodes/n1/qemu/100/firewall/refs?type=ipset
POST /nodes/n1/qemu/100/firewall/rules type=group&action=web&enable=1
POST /nodes/n1/qemu/100/firewall/rules type=out&action=ACCEPT&dest=db&proto=tcp&dport=5432&enable=1&log=info
POST /nodes/n1/qemu/100/firewall/rules type=in&action=ACCEPT&macro=Telepathy
POST /nodes/n1/qemu/100/firewall/rules type=in&action=ACCEPT&source=nowhere
PUT /nodes/n1/qemu/100/firewall/rules/0 moveto=2
PUT /nodes/n1/qemu/100/firewall/rules/1 delete=log&comment=the shop's
PUT /nodes/n1/qemu/100/firewall/rules/7 enable=0
GET /nodes/n1/qemu/100/firewall/rules
GET /nodes/n1/qemu/100/firewall/rules/1
DELETE /nodes/n1/qemu/100/firewall/rules/0
GET /nodes/n1/qemu/100/firewall/rules
DELETE /nodes/n1/qemu/100/firewall/aliases/db
GET /nodes/n1/qemu/999/firewall/rules
`)
}

func TestUnsupportedFeatureEndpoints(t *testing.T) {
	transcript(t, "none", demotest.New(t), `
GET /nodes/n1/lxc
GET /nodes/n1/lxc/200/config
GET /nodes/n1/lxc/200/status/current
POST /nodes/n1/lxc vmid=200
GET /cluster/sdn/zones
GET /cluster/sdn/vnets?pending=1&running=0
GET /cluster/sdn/zones?type=bogus
GET /cluster/sdn/zones/z1
GET /cluster/sdn/vnets/v1/subnets
GET /cluster/sdn/controllers
POST /cluster/sdn/controllers controller=c1&type=evpn
GET /cluster/metrics/server/influx
GET /cluster/metrics/server/influx
GET /cluster/config/qdevice
GET /cluster/mapping/pci
GET /cluster/mapping/pci/gpu
`)
}
