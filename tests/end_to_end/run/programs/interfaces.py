"""Prints the source address for each subnet of its arguments (`LOCAL_ADDRESS`...), and whether multicast and broadcast loop back there."""

import socket
import sys

GROUP = "239.1.2.3"

for local_address in sys.argv[1:]:
    subnet = local_address.rsplit(".", 1)[0]
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((f"{subnet}.200", 9))
        print(probe.getsockname()[0])
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(10)
        udp.bind(("", 7010))
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        udp.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(local_address))
        udp.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + socket.inet_aton(local_address))
        for destination in GROUP, f"{subnet}.255":
            udp.sendto(destination.encode(), (destination, 7010))
            print(udp.recvfrom(99))
