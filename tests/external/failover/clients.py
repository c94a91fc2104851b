"""Clients that fail over as docs/failover.md describes. Each gets the URL of one node for each region, the preferred one first."""

import json
import urllib.error
import urllib.request
from abc import ABC, abstractmethod
from http.client import HTTPException
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from cluster import is_ok
from redis.exceptions import RedisError, ResponseError
from redis.multidb.client import MultiDBClient
from redis.multidb.config import DatabaseConfig, MultiDbConfig

# After these errors, a write may or may not have happened.
FAILURES = (OSError, HTTPException, RedisError, BotoCoreError, ClientError)


class NotYetError(Exception):
    """A region that works lacks something that the session has seen."""


class Client(ABC):
    """Writes and reads keys, whose value is their name."""

    name: str
    has_session = False

    def __init__(self, urls: dict[str, str]) -> None:
        self.urls = urls
        self.region = next(iter(urls))  # where the last request went
        self.token: str | None = None

    @abstractmethod
    def write(self, key: str) -> None: ...

    @abstractmethod
    def has(self, key: str) -> bool: ...


class RedisClient(Client):
    """It leaves a region with the defaults of redis-py, but does not wait two minutes before it returns."""

    name = "Redis"

    def __init__(self, urls: dict[str, str]) -> None:
        super().__init__(urls)
        self.regions_by_weight = {1 / rank: region for rank, region in enumerate(urls, 1)}

        databases = [
            DatabaseConfig(from_url=urls[region], weight=weight, grace_period=1) for weight, region in self.regions_by_weight.items()
        ]
        # Few methods of this class have annotations.
        self.redis: Any = MultiDBClient(MultiDbConfig(databases_config=databases, auto_fallback_interval=0.5))

    def write(self, key: str) -> None:
        self.call("SET", key, key)

    def has(self, key: str) -> bool:
        return self.call("GET", key) == key.encode()

    def call(self, *command: str) -> object:
        reply = self.redis.execute_command(*command)
        self.region = self.regions_by_weight[self.redis.command_executor.active_database.weight]
        return reply


class RedisSessionClient(RedisClient):
    name = "Redis, session"
    has_session = True

    def call(self, *command: str) -> object:
        # The library chooses a region with this command. The token and the command must then go to the same one.
        super().call("PING")
        region = self.redis.command_executor.active_database.client

        if self.token:
            try:
                region.execute_command("STERNA.SESSION", self.token, 2000)
            except ResponseError as error:
                # A region without a majority says NOTYET, too. That is no reason to give the session up.
                if str(error).startswith("NOTYET") and region.ping():
                    raise NotYetError from error
                raise

        reply = region.execute_command(*command)
        self.token = region.execute_command("STERNA.SESSION").decode()
        return reply


class HttpClient(Client):
    """It leaves a region that is unreachable or answers `unavailable`, and returns when that is ready."""

    name = "HTTP, session"
    has_session = True
    must_choose = False

    def write(self, key: str) -> None:
        self.call("PUT", key, key.encode())

    def has(self, key: str) -> bool:
        return self.call("GET", key, None) == key.encode()

    def call(self, method: str, key: str, body: bytes | None) -> bytes | None:
        if self.must_choose or self.region != next(iter(self.urls)):
            self.region = first_healthy(self.urls, "/readyz")
            self.must_choose = False

        headers = {"Sterna-Session": self.token} if self.token else {}
        request = urllib.request.Request(f"{self.urls[self.region]}/v1/kv/default/{key}", body, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=5) as response:
                self.token = response.headers["Sterna-Session"]
                return bytes(response.read())
        except urllib.error.HTTPError as error:
            code = json.load(error)["error"]["code"]
            if code == "not_found":
                return None
            if code == "not_yet":
                raise NotYetError from error
            self.must_choose = code == "unavailable"
            raise
        except OSError:
            self.must_choose = True
            raise


class DynamoDbClient(Client):
    """The SDK knows one endpoint, so there is one client for each region, and the health check chooses among them."""

    name = "DynamoDB"

    def __init__(self, urls: dict[str, str]) -> None:
        super().__init__(urls)
        session = boto3.Session(aws_access_key_id="drill", aws_secret_access_key="drill", region_name="us-east-1")
        config = Config(connect_timeout=1, read_timeout=3, retries={"mode": "standard", "total_max_attempts": 2})
        self.sdks = {region: session.client("dynamodb", endpoint_url=url, config=config) for region, url in urls.items()}

    def create_table(self) -> None:
        self.sdks[self.region].create_table(
            TableName="drill",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )

    def write(self, key: str) -> None:
        self.region = first_healthy(self.urls, "/")
        self.sdks[self.region].put_item(TableName="drill", Item={"id": {"S": key}})

    def has(self, key: str) -> bool:
        self.region = first_healthy(self.urls, "/")
        return "Item" in self.sdks[self.region].get_item(TableName="drill", Key={"id": {"S": key}}, ConsistentRead=True)


def first_healthy(urls: dict[str, str], path: str) -> str:
    for region, url in urls.items():
        if is_ok(url + path):
            return region

    raise ConnectionError("no region is healthy")
