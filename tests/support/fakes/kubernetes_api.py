"""A Kubernetes API in memory, with resource versions."""

from copy import deepcopy

from kvorum.kubernetes.api import APPLY, Api, ApiError, Object


def _merge(item: Object, changes: Object) -> None:
    for key, value in changes.items():
        if isinstance(value, dict):
            _merge(item.setdefault(key, {}), value)
        elif value is None:
            item.pop(key, None)
        else:
            item[key] = value


class FakeApi(Api):
    """``objects`` maps each path to an object, or to the HTTP status with which requests fail."""

    def __init__(self) -> None:
        super().__init__("shop")
        self.objects: dict[str, Object | int] = {}

    def add(self, path: str, spec: Object | None = None, **metadata: object) -> None:
        defaults = {"name": path.rpartition("/")[2], "uid": "first", "resourceVersion": "1"}
        self.objects[path] = {"metadata": defaults | metadata, "spec": spec or {}}

    def request(
        self, method: str, path: str, body: Object | None = None, media_type: str = "json"
    ) -> Object:
        path = path.partition("?")[0]
        if method == "GET" and "/" not in path:
            items = [item for key, item in self.objects.items() if key.startswith(f"{path}/")]
            return {"items": deepcopy(items)}
        if media_type == APPLY and path not in self.objects:
            self.add(path)
        if path not in self.objects:
            path = path.removesuffix("/scale")
        if method == "POST":
            path = f"{path}/{body['metadata']['name']}"
            self.add(path)
        item = self.objects.get(path, 404)
        if isinstance(item, int):
            raise ApiError(item, path)
        if body is not None:
            version = item["metadata"]["resourceVersion"]
            if body["metadata"].get("resourceVersion", version) != version:
                raise ApiError(409, path)
            _merge(item, body)
            item["metadata"]["resourceVersion"] = str(int(version) + 1)
        return deepcopy(item)
