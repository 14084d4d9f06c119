"""Both channel layers of Django Channels.

python3 -m tests.redis.applications.channels_layers scenario
"""

import asyncio

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer

from tests.harness.checks import check
from tests.redis.applications.shared import PATIENCE, STORE


async def scenario(kind: type) -> None:
    sender, receiver = kind(hosts=[STORE]), kind(hosts=[STORE])
    channels = [await receiver.new_channel() for _ in range(2)]
    for channel in channels:
        await receiver.group_add("room", channel)
    # The layer doesn't wait for the answers to its SUBSCRIBE.
    while True:
        await sender.group_send("room", {"type": "hello"})
        try:
            await asyncio.wait_for(receiver.receive(channels[1]), 0.5)
            break
        except TimeoutError:
            continue

    async def next_number(channel: str) -> int:
        while "number" not in (message := await receiver.receive(channel)):
            pass
        return message["number"]

    waiting = asyncio.ensure_future(next_number(channels[0]))
    await sender.send(channels[0], {"type": "direct", "number": -1})
    check("a message for a waiting channel", await waiting, -1)
    for number in range(10):
        await sender.group_send("room", {"type": "chat", "number": number})
    for channel in channels:
        check("the messages of a group", [await next_number(channel) for _ in range(10)], list(range(10)))
    await receiver.group_discard("room", channels[0])
    await receiver.flush()
    await sender.flush()


for layer in (RedisChannelLayer, RedisPubSubChannelLayer):
    asyncio.run(asyncio.wait_for(scenario(layer), PATIENCE))
