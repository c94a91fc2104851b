"""Records what dynalite and moto answer to the requests of some seeds. Arguments: a folder, the port of dynalite, and the seeds."""

import base64
import copy
import gc
import gzip
import importlib
import json
import sys
import traceback
from pathlib import Path

from generator import Generator, Json, has_empty_key, has_long_number
from servers import Connection, Server, parse

REQUESTS = 500  # of each seed
KEYS = ["pk", "sk"]
REASONS = {"": "None", "ConditionalCheckFailedException": "ConditionalCheckFailed", "ValidationException": "ValidationError"}


class Dynalite(Connection):
    """dynalite has no transactions. This class sends their actions one by one, and undoes them if one fails."""

    def call(self, operation: str, body: Json) -> Json:
        if not operation.startswith("Transact"):
            return super().call(operation, body)
        actions = [action for item in body["TransactItems"] for action in item.items()]
        keys = [
            (one["TableName"], one.get("Key") or {name: one["Item"][name] for name in KEYS if name in one["Item"]}) for _, one in actions
        ]
        if len(set(map(str, keys))) < len(keys):
            return {"__type": "ValidationException"}
        if operation == "TransactGetItems":
            return {"Responses": [self.call("GetItem", action) for _, action in actions]}
        names = [f"{kind.replace('ConditionCheck', 'Delete')}Item" for kind, _ in actions]
        replies = [self.call(name, action | {"ReturnValues": "ALL_OLD"}) for name, (_, action) in zip(names, actions)]
        messages = [reply["message"] for reply in replies if "__type" in reply]
        for (kind, _), (table, key), reply in zip(actions, keys, replies):
            if "__type" not in reply and (messages or kind == "ConditionCheck"):
                self.store(table, key, reply.get("Attributes"))
        reasons = [{"Code": REASONS[reply.get("__type", "").split("#")[-1]]} for reply in replies]
        return (
            {"__type": "TransactionCanceledException", "message": "; ".join(messages), "CancellationReasons": reasons} if messages else {}
        )


class Moto(Server):
    """Calls moto's handlers without its HTTP server, which is much slower than they are."""

    def __init__(self) -> None:
        self.handler = importlib.import_module("moto.dynamodb.responses").DynamoHandler()
        self.handler.current_account, self.handler.region = "123456789012", "us-east-1"
        self.dump = importlib.import_module("moto.dynamodb.models.utilities").dynamo_json_dump
        self.method_name = importlib.import_module("moto.core.utils").camelcase_to_underscores
        # All items are small, and moto would measure the whole item again for each attribute.
        del importlib.import_module("moto.dynamodb.models.dynamo_type").LimitedSizeDict.__setitem__

    def call(self, operation: str, body: Json) -> Json:
        self.handler.body = self.handler.params = json.loads(json.dumps(body), object_hook=decode_binary)
        try:
            return parse(self.dump(getattr(self.handler, self.method_name(operation))().result))
        except Exception as error:  # noqa: BLE001 (its server would answer with status 500)
            description = getattr(error, "description", None)
            *_, (frame, _) = traceback.walk_tb(error.__traceback__)
            return parse(description) if description else {"__type": "Crash", "message": f"{frame.f_code.co_name}: {error!r}"}


def decode_binary(value: Json) -> Json:
    if "B" in value:
        return {"B": base64.b64decode(value["B"])}
    return {"BS": list(map(base64.b64decode, value["BS"]))} if "BS" in value else value


def record(seed: int, dynalite: Server, moto: Moto) -> Json:
    generator = Generator(seed, is_partitioned=seed % 4 == 3)
    for table in generator.tables:
        for peer in (dynalite, moto):
            peer.create(table.definition)
    requests = [ask_dynalite(generator, dynalite) for _ in range(REQUESTS)]
    for request in requests:
        ask_moto(request, moto)
    scans = []
    for table in generator.tables:
        for index in table.schemas:
            scan = {"operation": "Scan", "body": {"TableName": table.name} | ({"IndexName": index} if index else {}), "written": []}
            scans.append((scan, dynalite.answer(scan)))
        for peer in (dynalite, moto):
            peer.call("DeleteTable", {"TableName": table.name})
    keyspace = "partitioned" if generator.is_partitioned else "tables"
    return {"keyspace": keyspace, "tables": [table.definition for table in generator.tables], "requests": requests, "scans": scans}


def ask_dynalite(generator: Generator, dynalite: Server) -> Json:
    """Returns the next request. All servers go on with the items of its `after`, so that a difference does not cause further ones."""
    request = generator.request()
    answer = dynalite.answer(request)
    names = [f"{table}{key}" for table, key in request["written"]]
    before = [generator.items.get(name) for name in names]
    after = answer["stored"]
    if has_empty_key(after) or has_long_number(after) or "S': []" in str(after):  # dynalite's updates can store what is invalid
        after = before
    dynalite.align(request["written"], answer["stored"], after)
    generator.items.update(zip(names, after))
    return request | {"answers": {"dynalite": answer}, "before": before, "after": after}


def ask_moto(request: Json, moto: Moto) -> None:
    is_risky = request["written"] and request["flaw"] in ("empty key", "key of another type", "missing key", "update of a key")
    table = moto.handler.dynamodb_backend.get_table(request["body"]["TableName"]) if is_risky else None
    saved = table and copy.deepcopy(table.items)
    answer = request["answers"]["moto"] = moto.answer(request)
    if table:  # no request can delete an item that moto has stored with an invalid key
        table.items = saved
    moto.align(request["written"], answer["stored"], request["after"])


def main() -> None:
    folder, port, *seeds = sys.argv[1:]
    dynalite, moto = Dynalite(int(port), "any"), Moto()
    gc.set_threshold(100_000)
    for seed in seeds:
        partial = Path(folder, f"{seed}.partial")
        partial.write_bytes(gzip.compress(json.dumps(record(int(seed), dynalite, moto)).encode(), compresslevel=1))
        partial.rename(Path(folder, f"{seed}.json.gz"))


if __name__ == "__main__":
    main()
