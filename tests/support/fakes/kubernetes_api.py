"""A Kubernetes API in memory, with resource versions."""

from copy import deepcopy

from kvorum.kubernetes.api import Api, ApiError, Object


class FakeApi(Api):
    """``objects`` maps each path to an object, or to the HTTP status with which requests fail."""

    def __init__(self) -> None:
        super().__init__("shop")
        self.objects: dict[str, Object | int] = {}

    def add(self, path: str, spec: Object | None = None, **metadata: object) -> None:
        defaults = {"name": path.rpartition("/")[2], "uid": "first", "resourceVersion": "1"}
        self.objects[path] = {"metadata": defaults | metadata, "spec": spec or {}}

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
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
            for key, fields in body.items():
                item[key] = item.get(key, {}) | fields
            item["metadata"]["resourceVersion"] = str(int(version) + 1)
        return deepcopy(item)
