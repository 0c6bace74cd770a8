#!/bin/bash
# Usage: record.sh BINARY NAME
# Records the fixture NAME.tar.gz and NAME.jsonl with a release's binary. See README.md.
set -euo pipefail

if [ -z "${ISOLATED:-}" ]; then
	cgroup=$(mktemp -d "$(findmnt -fnt cgroup2 -o TARGET)/sauh-record.XXXXXX")
	trap 'find "$cgroup" -depth -type d -delete' EXIT
	(
		echo $BASHPID >"$cgroup/cgroup.procs"
		exec unshare --pid --fork --kill-child --mount-proc --net --uts --ipc --cgroup \
			env -i ISOLATED=1 PATH=/run/bin:/usr/sbin:/usr/bin:/sbin:/bin TZ=UTC HOME=/run bash "$0" "$@"
	)
	exit
fi
exec 3<"$1" 4>"$2.tar.gz" 5>"$2.jsonl"
cd /

# enter NAME NUMBER gives the current namespaces the empty file systems of a node, and starts its daemons.
enter() {
	hostname "$1"
	ip link set lo up
	for dir in /var/lib /srv /run /sys/fs/cgroup /sys/kernel/mm; do mount -t tmpfs -o mode=755 tmpfs $dir; done
	mkdir /run/bin /run/files /srv/local /srv/nas
	cat /proc/1/fd/3 >/run/bin/sauh
	chmod +x /run/bin/sauh
	ip address add "192.0.2.$2/24" dev "to-$1"
	ip address add "198.51.100.$2/24" dev "to-$1"
	ip link set "to-$1" up
	ip link add vmbr0 type bridge
	printf '{"node":"%s","mgmt":"192.0.2.%d","cluster":"198.51.100.%d","bridge":"vmbr0","mounts":["/run/files"]}\n' \
		"$1" "$2" "$2" >/srv/agent.json
	if [ "$1" = n1 ]; then # only n1 has HA resources
		mount -t cgroup2 cgroup2 /sys/fs/cgroup
		sauh guard --watchdog none 2>/run/guard.log &
	fi
	sauh agent --config /srv/agent.json 2>/run/agent.log &
	agent=$!
	retry test -S /run/sauh/api.sock
}

retry() {
	for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return || sleep 0.2; done
	"$@"
}

# has reports whether the release has a command.
has() { sauh "${@:1:$#-1}" --help | grep "^  ${*: -1} " >/dev/null; }

get() { curl -sS --fail-with-body --unix-socket /run/sauh/api.sock "http://n1/api2/json$1" | jq -cS .data; }

# expect PATH JSON records a response that later releases must give.
expect() { jq -cn --arg path "$1" --argjson data "$2" '{path: $path, data: $data}' >&5; }

# record PATH [FILTER] records this release's response. The jq filter removes what depends on the time or the machine.
record() {
	local data
	data=$(get "$1" | jq -ce "${2:-.} | del(.. | .digest?) | select(length > 0)")
	expect "$1" "$data"
}

# disk VMID DISK TEXT imports 1 MiB of repeated text.
disk() {
	head -c 1M <(yes "$3") >/run/disk.raw
	sauh vm disk import "$1" "$2" /run/disk.raw "${@:4}"
}

trap 'status=$?; [ $status = 0 ] || tail -n 5 /run/*.log >&2' EXIT
# A reset by the guard must kill only this PID namespace.
[ ! -e /proc/sysrq-trigger ] || mount --bind /dev/null /proc/sysrq-trigger
ip link add to-n1 type veth peer name to-n2
enter n1 1
set -x
retry sauh cluster create stored
retry test -e /run/files/.members

# Access
sauh group add ops --comment 'Operations team'
sauh role add Watcher VM.Audit,Datastore.Audit
echo correct-horse | sauh user add joe@pve --groups ops --password-stdin
echo correct-horse | sauh user add ann@pve --password-stdin
sauh pvesh create /access/users/joe@pve/token/ci --privsep 1 --output-format json | jq -j .value >/srv/token
echo client-key | sauh realm add corp --issuer-url https://login.example.com --client-id sauh --client-key-stdin
sauh pool create shop
sauh acl add /pool/shop @ops PVEVMUser
sauh acl add /vms/100 'joe@pve!ci' Watcher
sauh api post /access/tfa/ann@pve type=totp description=phone \
	'totp=otpauth://totp/ann?secret=JBSWY3DPEHPK3PXPJBSWY3DPEHPK3PXP' value="$(python3 -c '
import base64, hmac, struct, time
mac = hmac.digest(base64.b32decode("JBSWY3DPEHPK3PXP" * 2), struct.pack(">Q", int(time.time()) // 30), "sha1")
print("%06d" % ((struct.unpack_from(">I", mac, mac[-1] & 15)[0] & 0x7FFFFFFF) % 10**6))')"

# Storages and VMs: 100 has a snapshot, 102 is a linked clone of the template 101, and 103 is replicated.
sauh storage add dir nas --path /srv/nas --shared --content images,iso
sauh storage add dir local --path /srv/local --content images
sauh config set bwlimit=migration=51200
sauh api put /nodes/n1/config description='First node'
sauh vm create 100 --name web --memory 64 --net0 virtio=BC:24:11:00:01:00,bridge=vmbr0,firewall=1 \
	--set 'tags=prod;web' --set description='Grüße: 100%' --set ciuser=joe --set ipconfig0=ip=dhcp
disk 100 virtio0 'before the snapshot' --storage nas --format qcow2
sauh vm snapshot 100 first
head -c 1M <(yes 'after the snapshot') >/run/disk.raw
qemu-img convert -n /run/disk.raw -O qcow2 /srv/nas/images/100/vm-100-disk-0.qcow2
disk 100 virtio1 'raw disk' --storage nas --format raw
sauh vm set 100 --memory 128
sauh vm create 101 --name base --memory 64
disk 101 virtio0 template --storage nas --format qcow2
sauh vm template 101
sauh vm clone 101 102 --name linked
sauh vm create 103 --name replicated --memory 64
disk 103 virtio0 replicated --storage local --format qcow2
sauh api put /pools/shop vms=100 storage=nas

# A replication job needs a target, so a second node is a member for a while.
key=$(sauh cluster key)
export -f enter retry
unshare --net --mount --uts bash -ec '
	until ip link show to-n2 >/dev/null 2>&1; do sleep 0.1; done
	enter n2 2; retry sauh cluster join "$0"; wait' "$key" &
second=$!
retry sh -c "[ \$(readlink /proc/$second/ns/net) != \$(readlink /proc/1/ns/net) ]"
ip link set to-n2 netns $second
retry sauh storage content local --node n2
retry sauh replication add 103 --to n2 --schedule '*/15' --rate 50
sauh replication set 103-0 --disable
sauh cluster remove n2

# HA and firewall
sauh ha add vm:100 --state stopped --max-restart 3 --comment 'the shop'
sauh ha rules add node-affinity near --resources vm:100 --nodes n1:2
echo bmc-secret | sauh ha fence set ipmi n1-bmc node=n1 address=192.0.2.200 user=sauh --password-stdin
sauh api post /cluster/firewall/aliases name=office cidr=203.0.113.0/24
sauh api post /cluster/firewall/ipset name=admins
sauh api post /cluster/firewall/ipset/admins cidr=203.0.113.7
sauh api post /cluster/firewall/groups group=web
sauh api post /cluster/firewall/groups/web type=in action=ACCEPT macro=HTTPS enable=1
sauh api post /nodes/n1/qemu/100/firewall/rules type=in action=ACCEPT proto=tcp dport=22 source=office enable=1
sauh api post /nodes/n1/qemu/100/firewall/rules type=group action=web enable=1
sauh api put /nodes/n1/qemu/100/firewall/options enable=1 policy_out=DROP

if has ct; then
	sauh storage set nas --content images,iso,rootdir,backup
	mkdir -p /run/template/{etc,sbin}
	echo 'root file system' >/run/template/etc/motd
	install /dev/null /run/template/sbin/init
	tar -C /run/template -czf /run/template.tar.gz .
	sauh pct create 200 /run/template.tar.gz --ostype unmanaged --hostname box --rootfs nas:0.015625 --memory 64 \
		--unprivileged 1 --net0 name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:02:00,ip=dhcp
	sauh ha add ct:200 --state stopped
	record /nodes/n1/lxc/200/config
fi

if has backup; then
	echo correct-horse | sauh storage add kopia repo --path /srv/repo
	for storage in nas repo; do sauh backup create 100 200 --storage $storage --notes 'by hand' --protected; done
	sauh backup job create nightly --vmid 102 --schedule 21:00 --storage repo --keep-daily 7
	sauh backup job run nightly
	sauh backup job set nightly --disable
	sauh notification target add webhook chat --url https://chat.example.com/hook
	sauh notification matcher add errors --target chat --match-severity error --disable
	record /cluster/backup 'map(del(."next-run"))'
	record /cluster/notifications/endpoints/webhook
	record /cluster/notifications/matchers/errors
	record /nodes/n1/storage/repo/content
else # the release stores the file without reading it
	printf 'vzdump: nightly\n\tschedule 21:00\n\tenabled 0\n\tvmid 102\n' >/run/files/jobs.cfg
	expect /cluster/backup '[{"id": "nightly", "schedule": "21:00", "enabled": 0, "vmid": "102"}]'
fi

if has net; then
	sauh net create office --subnet 10.20.0.0/24
	sauh vm set 102 --net0 virtio=BC:24:11:00:01:02,bridge=office
	sauh net reserve office 10.20.0.50 --mac BC:24:11:00:00:01
	sauh net forward add 102 22
	sauh pool quota shop --cores 8 --memory 16G
	record /sauh/sdn/forwards
	record /cluster/sdn/ipams/pve/status
	record /cluster/sdn/zones
	record /cluster/sdn/vnets
	record /cluster/sdn/vnets/office/subnets
else # likewise
	mkdir -p /run/files/sdn
	printf 'simple: zone1\n' >/run/files/sdn/zones.cfg
	printf 'vnet: office\n\tzone zone1\n' >/run/files/sdn/vnets.cfg
	expect /cluster/sdn/vnets '[{"vnet": "office", "zone": "zone1"}]'
fi

if has cluster backup; then sauh cluster backup /srv/cluster.gz; fi

set +x
for path in /access/{users?full=1,groups,roles/Watcher,acl,domains/corp,tfa} /pools /storage /sauh/ha/fence \
	/cluster/{options,replication,ha/{resources,rules},firewall/{aliases,ipset/admins,groups/web}} \
	/nodes/n1/{config,qemu/{100,101,102,103}/config} \
	/nodes/n1/qemu/100/{snapshot,snapshot/first/config,firewall/{options,rules}}; do
	record "$path"
done
for storage in nas local; do record /nodes/n1/storage/$storage/content 'map(del(.ctime, .used))'; done
record /pools/shop '.members |= map({id})'
record '/nodes/n1/tasks?typefilter=qmcreate'
record "/nodes/n1/tasks/$(get '/nodes/n1/tasks?typefilter=qmsnapshot' | jq -r '.[0].upid')/log"

kill $agent
wait $agent
# Caches, of which the first describes this machine, and the 8 MiB of random filler that reserves space in a repository.
rm -rf /var/lib/sauh/{accel.cache,backup-cache} /srv/repo/reserve.f
find /var/lib/sauh /srv -type f -size +64k -exec fallocate --dig-holes {} \;
tar --sparse --numeric-owner --sort=name -c var/lib/sauh srv | gzip -9n >&4
